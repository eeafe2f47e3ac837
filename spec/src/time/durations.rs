//! Formats durations. New code should use [`duration`]. The other formats appear in stored data and must not change.

/// Formats microseconds with at most two units, rounded down: `12 ms`, `1.2s`, `2h 03m`.
pub fn duration(us: u64) -> String {
    let seconds = us / 1_000_000;
    match seconds {
        0 => format!("{} ms", us / 1000),
        1..=59 => format!("{}.{}s", seconds, us % 1_000_000 / 100_000),
        60..=3599 => format!("{}m {:02}s", seconds / 60, seconds % 60),
        3600..=86_399 => format!("{}h {:02}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d {:02}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

pub fn duration_ms(ms: u64) -> String {
    duration(ms.saturating_mul(1000))
}

/// Formats a duration for the idle GPU notices in the replicated state and the audit log: `45 s`, `30 min`, `2 h`.
pub fn idle_duration(span_us: u64) -> String {
    let seconds = span_us / 1_000_000;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}

/// Formats a duration for stored scheduling decisions, in the largest unit whose rounding error is at most 10 %.
pub fn decision_duration_ms(milliseconds: u64) -> String {
    for (unit, length_ms) in [("d", 86_400_000), ("h", 3_600_000), ("min", 60_000)] {
        let (count, rest) = (milliseconds / length_ms, milliseconds % length_ms);
        if count >= 10 || (count > 0 && rest == 0) {
            return format!("{count} {unit}");
        }
    }
    format!("{} s", milliseconds.div_ceil(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_in_scheduling_decisions_uses_the_largest_accurate_unit() {
        for (milliseconds, expected) in [
            (400, "1 s"),
            (90_000, "90 s"),
            (60_000, "1 min"),
            (5_400_000, "90 min"),
            (86_400_000, "1 d"),
            (100_000_000, "27 h"),
            (3_600_000_000, "41 d"),
        ] {
            assert_eq!(decision_duration_ms(milliseconds), expected);
        }
    }

    #[test]
    fn durations_show_two_units_at_most() {
        let shown: Vec<String> = [
            0,
            12_000,
            1_250_000,
            61_000_000,
            7_380_000_000,
            90_000_000_000,
        ]
        .map(duration)
        .to_vec();
        assert_eq!(
            shown,
            ["0 ms", "12 ms", "1.2s", "1m 01s", "2h 03m", "1d 01h"]
        );
    }
}
