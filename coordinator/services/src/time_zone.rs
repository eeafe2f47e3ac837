//! Converts the platform's time zone between the tz database and the offset table stored in the log.

use coordinator_core::state::State;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use platform_spec::{Date, InvalidValue, Zone};

/// Range of years covered by the offset table. Outside it, the nearest offset applies.
const YEARS: [u64; 2] = [2020, 2100];

pub fn look_up(name: &str) -> Result<Zone, InvalidValue> {
    let zone = TimeZone::get(name).ok().filter(|zone| !zone.is_unknown());
    let zone = zone.ok_or_else(|| {
        InvalidValue::new(format!("{name:?} is not a time zone"))
            .allowed("names such as Europe/Berlin, America/New_York or UTC")
    })?;
    let name = zone.iana_name().unwrap_or(name);
    if name == "UTC" {
        return Ok(Zone::default());
    }
    let [first_us, end_us] = YEARS.map(|year| {
        Date {
            year,
            month: 1,
            day: 1,
        }
        .start_us()
    });
    let first = Timestamp::from_microsecond(first_us.cast_signed()).expect("2020 is in range");
    let changes = zone.following(first).map(|change| {
        let from_us = change.timestamp().as_microsecond().cast_unsigned();
        (from_us, change.offset().seconds())
    });
    let mut offsets = vec![(0, zone.to_offset(first).seconds())];
    offsets.extend(changes.take_while(|(from_us, _)| *from_us < end_us));
    offsets.dedup_by_key(|(_, seconds)| *seconds);
    Ok(Zone {
        name: name.to_owned(),
        offsets,
    })
}

/// Returns the policy's time zone, UTC by default. Uses the replicated offsets instead of the local tz database, so
/// that all coordinators agree on day boundaries.
pub fn zone(state: &State) -> TimeZone {
    from_table(&state.policy().time_zone)
}

fn from_table(zone: &Zone) -> TimeZone {
    if zone.is_utc() {
        return TimeZone::UTC;
    }
    TimeZone::tzif(&zone.name, &tzif(zone)).expect("offset table encodes to valid TZif")
}

/// Encodes the table as TZif version 2 (RFC 8536), the format that jiff accepts.
fn tzif(zone: &Zone) -> Vec<u8> {
    let mut kinds: Vec<i32> = Vec::new();
    let (mut times, mut indexes, mut records, mut names) = (vec![], vec![], vec![], vec![]);
    for (from_us, seconds) in &zone.offsets {
        let index = kinds
            .iter()
            .position(|known| known == seconds)
            .unwrap_or_else(|| {
                kinds.push(*seconds);
                records.extend(seconds.to_be_bytes());
                records.extend([0, names.len() as u8]);
                let (sign, minutes) = (if *seconds < 0 { '-' } else { '+' }, seconds.abs() / 60);
                names.extend(format!("{sign}{:02}{:02}\0", minutes / 60, minutes % 60).bytes());
                kinds.len() - 1
            });
        times.extend((from_us / 1_000_000).to_be_bytes());
        indexes.push(index as u8);
    }
    let header = |times: usize, kinds: usize, names: usize| {
        let counts = [0, 0, 0, times, kinds, names].map(|count| (count as u32).to_be_bytes());
        [b"TZif2".as_slice(), &[0; 15], counts.as_flattened()].concat()
    };
    // Version 2 readers skip the first block, so it has just one empty local time type.
    let first_block = [header(0, 1, 1), vec![0; 7]].concat();
    let header = header(indexes.len(), kinds.len(), names.len());
    [
        first_block,
        header,
        times,
        indexes,
        records,
        names,
        b"\n\n".to_vec(),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_spec::DAY_US;

    #[test]
    fn offset_table_matches_tz_database_day_boundaries() {
        // On DST changes, Santiago skips midnight, Havana repeats midnight, and Lord Howe shifts by half an hour.
        for name in [
            "UTC",
            "Europe/Berlin",
            "America/Santiago",
            "America/Havana",
            "Australia/Lord_Howe",
            "Asia/Kathmandu",
        ] {
            let table = look_up(name).unwrap();
            let zones = [TimeZone::get(name).unwrap(), from_table(&table)];
            assert_eq!(zones[1].iana_name(), Some(name));
            let first_us = Date {
                year: 2026,
                month: 1,
                day: 1,
            }
            .start_us();
            for at_us in (0..1_500).map(|step| first_us + step * (DAY_US / 2 + 60_000_000)) {
                let (start_us, end_us) = table.day(at_us);
                assert!((start_us..end_us).contains(&at_us), "{name} {at_us}");
                for zone in &zones {
                    let time = Timestamp::from_microsecond(at_us.cast_signed()).unwrap();
                    let start = time.to_zoned_datetime(zone.clone()).start_of_day().unwrap();
                    assert_eq!(start.date().to_string(), table.date(at_us).to_string());
                    assert_eq!(
                        start.timestamp().as_microsecond(),
                        start_us.cast_signed(),
                        "{name}"
                    );
                }
            }
        }
    }

    #[test]
    fn lookup_ignores_case_and_rejects_unknown_zones() {
        assert_eq!(look_up("europe/berlin").unwrap().name, "Europe/Berlin");
        assert!(look_up("utc").unwrap().is_utc());
        for invalid in ["Berlin", "", "+01:00", "Etc/Unknown"] {
            assert!(look_up(invalid).is_err(), "{invalid}");
        }
    }
}
