//! Gregorian date arithmetic for budget periods and price changes.
//!
//! Leap seconds are ignored. [`Zone`](crate::Zone) converts to the platform's time zone.

pub const DAY_US: u64 = 24 * crate::HOUR_US;
/// 9999-12-31, in days since the Unix epoch. Later dates are clamped to it.
const LAST_DAY: u64 = 2_932_896;

/// A day of the Gregorian calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Date {
    /// Year, 1970 or later.
    pub year: u64,
    /// Month, 1 to 12.
    pub month: u64,
    /// Day of the month, 1 to 31.
    pub day: u64,
}

impl Date {
    /// Returns the UTC date of a Unix timestamp in microseconds, clamped to the year 9999.
    ///
    /// Uses Howard Hinnant's `civil_from_days` ("chrono-Compatible Low-Level Date Algorithms", 2021).
    pub fn from_unix_us(at_us: u64) -> Self {
        // Count years from 1 March, so that the leap day falls at the end of a year.
        let days = (at_us / DAY_US).min(LAST_DAY) + 719_468;
        let era = days / 146_097;
        let day_of_era = days % 146_097;
        let year_of_era =
            (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let shifted = (5 * day_of_year + 2) / 153;
        let month = if shifted < 10 {
            shifted + 3
        } else {
            shifted - 9
        };
        Self {
            year: year_of_era + era * 400 + u64::from(month <= 2),
            month,
            day: day_of_year - (153 * shifted + 2) / 5 + 1,
        }
    }

    /// Returns the Unix timestamp of the start of this date. Inverse of [`Self::from_unix_us`].
    pub fn start_us(self) -> u64 {
        let year = self.year - u64::from(self.month <= 2);
        let year_of_era = year % 400;
        let shifted = (self.month + 9) % 12;
        let day_of_year = (153 * shifted + 2) / 5 + self.day - 1;
        let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
        (year / 400 * 146_097 + day_of_era).saturating_sub(719_468) * DAY_US
    }

    /// Returns the first day of the month that is `months` months later.
    pub fn month_start_after(self, months: u64) -> Self {
        let month = self.month - 1 + months;
        Self {
            year: self.year + month / 12,
            month: month % 12 + 1,
            day: 1,
        }
    }

    /// Formats the year and month, such as `2026-11`.
    pub fn month_text(self) -> String {
        format!("{:04}-{:02}", self.year, self.month)
    }
}

impl std::fmt::Display for Date {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:04}-{:02}-{:02}", self.year, self.month, self.day)
    }
}

/// Parses a month such as `2026-11` and returns its first day.
pub fn parse_month(text: &str) -> Option<Date> {
    let number = |digits: &str, count| {
        let is_plain = digits.len() == count && digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse::<u64>().ok().filter(|_| is_plain)
    };
    let (year, month) = text.split_once('-')?;
    let (year, month) = (number(year, 4)?, number(month, 2)?);
    ((1970..9999).contains(&year) && (1..=12).contains(&month)).then_some(Date {
        year,
        month,
        day: 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::utc_text;

    #[test]
    fn dates_are_consecutive_and_round_trip_until_2400() {
        let mut previous = Date {
            year: 1969,
            month: 12,
            day: 31,
        };
        for day in 0..157_000_u64 {
            let date = Date::from_unix_us(day * DAY_US + 17);
            assert_eq!(date.start_us(), day * DAY_US, "{date}");
            let next = date.day == previous.day + 1 && date.month == previous.month;
            let rolled_over = date.day == 1
                && previous.day >= 28
                && (date.month == previous.month + 1 || date.month == 1 && previous.month == 12);
            assert!(
                date > previous && (next || rolled_over),
                "{date} after {previous}"
            );
            previous = date;
        }
    }

    #[test]
    fn formats_timestamps_as_utc_dates() {
        for (at_us, text) in [
            (0, "1970-01-01 UTC"),
            (951_782_400_000_000, "2000-02-29 UTC"),
            (1_798_761_600_000_000, "2027-01-01 UTC"),
            (1_798_792_259_999_999, "2027-01-01 08:30 UTC"),
        ] {
            assert_eq!(utc_text(at_us), text);
        }
        assert_eq!(
            Date::from_unix_us(u64::MAX).to_string(),
            "9999-12-31",
            "no overflow"
        );
    }
}
