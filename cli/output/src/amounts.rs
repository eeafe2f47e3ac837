//! Human-readable formatting of money, time, memory and GPU amounts.

/// Formats money given in millionths of a currency unit. Shows two decimals, or up to six for amounts below 1.
pub fn money(micro: u64, currency: &str) -> String {
    format!("{} {currency}", money_figure(micro))
}

/// Formats an amount like [`money`], without the currency.
pub fn money_figure(micro: u64) -> String {
    if micro == 0 || micro >= 1_000_000 {
        // Round to the nearest cent, so that a table's rows add up to its total within a cent per row.
        let cents = (micro + 5_000) / 10_000;
        return format!("{}.{:02}", cents / 100, cents % 100);
    }
    let text = format!("0.{micro:06}");
    let trimmed = text.trim_end_matches('0');
    if trimmed.len() < 4 {
        format!("{trimmed:0<4}")
    } else {
        trimmed.to_owned()
    }
}

/// Formats elapsed time in its largest unit, such as `5m ago`. Returns `-` for timestamp 0.
pub fn ago(then_us: u64, now_us: u64) -> String {
    if then_us == 0 {
        return "-".to_owned();
    }
    let seconds = now_us.saturating_sub(then_us) / 1_000_000;
    match seconds {
        0..=59 => format!("{seconds}s ago"),
        60..=3599 => format!("{}m ago", seconds / 60),
        3600..=86_399 => format!("{}h ago", seconds / 3600),
        _ => format!("{}d ago", seconds / 86_400),
    }
}

/// Formats a timestamp to the minute in UTC, omitting the time at midnight: `2027-01-01 UTC`.
pub fn utc(us: u64) -> String {
    let Some(time) = i64::try_from(us)
        .ok()
        .and_then(|us| jiff::Timestamp::from_microsecond(us).ok())
    else {
        return "-".to_owned();
    };
    let format = if us.is_multiple_of(86_400_000_000) {
        "%Y-%m-%d UTC"
    } else {
        "%Y-%m-%d %H:%M UTC"
    };
    time.strftime(format).to_string()
}

/// Formats a memory size as MiB or GiB.
pub fn memory(mib: u64) -> String {
    if mib >= 1024 && mib.is_multiple_of(1024) {
        format!("{} GiB", mib / 1024)
    } else if mib >= 10 * 1024 {
        format!("{}.{} GiB", mib / 1024, mib % 1024 * 10 / 1024)
    } else {
        format!("{mib} MiB")
    }
}

pub use platform_proto::http::format_bytes as bytes;

/// Formats a count with a singular or plural noun: `1 file`, `2 files`.
pub fn count(number: u64, singular: &str, plural: &str) -> String {
    format!("{number} {}", if number == 1 { singular } else { plural })
}

/// Formats a value given in thousandths, without trailing zeros: 1500 becomes `1.5`, and 8000 becomes `8`.
pub fn milli(milli: u64) -> String {
    let text = format!("{}.{:03}", milli / 1000, milli % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

pub fn gpu_hours(gpu_us: u64) -> String {
    let milli_hours = gpu_us / 3_600_000;
    if milli_hours == 0 && gpu_us > 0 {
        return "<0.001".to_owned();
    }
    format!("{}.{:03}", milli_hours / 1000, milli_hours % 1000)
}

/// Formats a metric value with about six significant digits.
pub fn metric(value: f64) -> String {
    if !value.is_finite() {
        return if value.is_nan() {
            "NaN".to_owned()
        } else if value > 0.0 {
            "inf".to_owned()
        } else {
            "-inf".to_owned()
        };
    }
    let size = value.abs();
    if value != 0.0 && !(1e-4..1e7).contains(&size) {
        return format!("{value:.4e}");
    }
    let places = if size >= 1.0 {
        5 - (size.log10().floor() as usize).min(5)
    } else {
        6
    };
    let text = format!("{value:.places$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

/// Formats a timestamp to the second in UTC. Returns `-` for timestamp 0.
pub fn utc_timestamp(us: u64) -> String {
    let time = i64::try_from(us)
        .ok()
        .filter(|us| *us > 0)
        .and_then(|us| jiff::Timestamp::from_microsecond(us).ok());
    time.map_or_else(
        || "-".to_owned(),
        |time| time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
    )
}

pub fn now_us() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_microsecond()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonzero_money_never_rounds_to_zero() {
        let formatted: Vec<String> = [
            0,
            1,
            310,
            12_345,
            500_000,
            999_999,
            1_004_999,
            2_500_000,
            123_456_789_000,
        ]
        .map(money_figure)
        .to_vec();
        assert_eq!(
            formatted,
            [
                "0.00",
                "0.000001",
                "0.00031",
                "0.012345",
                "0.50",
                "0.999999",
                "1.00",
                "2.50",
                "123456.79"
            ]
        );
    }

    #[test]
    fn formats_memory_bytes_shares_and_gpu_hours() {
        assert_eq!(
            [memory(81920), memory(512), memory(1536), memory(40_000)],
            ["80 GiB", "512 MiB", "1536 MiB", "39.0 GiB"]
        );
        assert_eq!(
            [bytes(12), bytes(1536), bytes(500 << 20)],
            ["12 B", "1.5 KiB", "500.0 MiB"]
        );
        assert_eq!(
            [milli(1500), milli(8000), milli(333), milli(0)],
            ["1.5", "8", "0.333", "0"]
        );
        assert_eq!(
            [gpu_hours(0), gpu_hours(1), gpu_hours(5_400_000_000)],
            ["0.000", "<0.001", "1.500"]
        );
    }

    #[test]
    fn formats_metrics_including_nan_and_infinity() {
        let formatted: Vec<String> = [
            0.91,
            0.0,
            1.0,
            123.456789,
            1e-9,
            3.2e12,
            f64::NAN,
            f64::INFINITY,
            -0.5,
        ]
        .map(metric)
        .to_vec();
        assert_eq!(
            formatted,
            [
                "0.91",
                "0",
                "1",
                "123.457",
                "1.0000e-9",
                "3.2000e12",
                "NaN",
                "inf",
                "-0.5"
            ]
        );
    }
}
