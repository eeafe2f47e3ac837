//! Parsers for option values such as `20G`, `2h30m`, `0.5` and `team=nlp`. Errors state the given value, the allowed
//! values and a suggested fix.

pub mod months;
pub mod priorities;

use cli_output::failure::Failure;
use platform_proto::http::{DisconnectSpec, Warning, WarningSignal};
use platform_spec::Zone;
use platform_spec::runs::images::ImageName;
use std::time::Duration;

/// Size units. `G`, `GB` and `GiB` all mean 2^30 bytes, to match `nvidia-smi` and because users mix them freely.
const SIZE_UNITS: &[(&str, u64)] = &[
    ("k", 1 << 10),
    ("kb", 1 << 10),
    ("kib", 1 << 10),
    ("m", 1 << 20),
    ("mb", 1 << 20),
    ("mib", 1 << 20),
    ("g", 1 << 30),
    ("gb", 1 << 30),
    ("gib", 1 << 30),
    ("t", 1 << 40),
    ("tb", 1 << 40),
    ("tib", 1 << 40),
];

const DURATION_UNITS: &[(&str, u64)] = &[
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
    ("w", 604_800_000),
];

const SIZE_ALLOWED: &str = "a number and a unit: 512M, 20G, 1.5G, 80GiB, 1T";
const TIMES_ALLOWED: &str =
    "2026-11, 2026-11-01, 2026-11-01T08:30 (the platform's time zone), 2026-11-01T08:30+01:00";
const DURATION_ALLOWED: &str = "numbers and units: 30s, 90m, 2h, 1h30m, 7d";

pub fn size_bytes(text: &str) -> Result<u64, Failure> {
    let invalid = |hint: String| {
        Failure::usage(format!("`{text}` is not a size"))
            .allowed(SIZE_ALLOWED)
            .hint(hint)
    };
    let trimmed = text.trim();
    let split = trimmed
        .find(|c: char| c.is_ascii_alphabetic())
        .unwrap_or(trimmed.len());
    let (number, unit) = (
        trimmed[..split].trim(),
        trimmed[split..].to_ascii_lowercase(),
    );
    if unit.is_empty() && !number.is_empty() {
        return Err(invalid(format!("add a unit: {number}G, or {number}M")));
    }
    let Some((_, factor)) = SIZE_UNITS.iter().find(|(name, _)| *name == unit) else {
        return Err(invalid("units are K, M, G and T".to_owned()));
    };
    let milli =
        decimal_milli(number).ok_or_else(|| invalid("use a size such as 20G".to_owned()))?;
    let bytes = u128::from(milli) * u128::from(*factor) / 1000;
    match u64::try_from(bytes) {
        Ok(0) => Err(invalid("the size must be greater than zero".to_owned())),
        Ok(bytes) if bytes <= 1 << 60 => Ok(bytes),
        _ => Err(invalid("the maximum is 1000000T".to_owned())),
    }
}

/// Parses a byte size such as `20G` into MiB. Sizes below 1 MiB are rejected instead of rounded to zero.
pub fn size_mib(text: &str) -> Result<u64, Failure> {
    match size_bytes(text)? >> 20 {
        0 => Err(Failure::usage(format!("`{text}` is less than 1M"))
            .allowed(SIZE_ALLOWED)
            .hint("use 1M or more")),
        mib => Ok(mib),
    }
}

/// Parses a byte size such as `20G` into MiB, also accepting `0`.
pub fn size_or_zero_mib(text: &str) -> Result<u64, Failure> {
    match text.trim() {
        "0" => Ok(0),
        text => size_mib(text),
    }
}

/// Parses how long before its time limit a run is signalled, and optionally with which signal: `5m`, `5m:SIGUSR2`.
pub fn warning(text: &str) -> Result<Warning, Failure> {
    let (time, signal) = text.split_once(':').unwrap_or((text, "SIGUSR1"));
    let signal = signal.to_ascii_uppercase();
    let signal = if signal.starts_with("SIG") {
        signal
    } else {
        format!("SIG{signal}")
    };
    let signal = WarningSignal::parse(&signal).ok_or_else(|| {
        Failure::usage(format!("unsupported warning signal `{signal}`"))
            .allowed(WarningSignal::ALL.map(WarningSignal::as_str).join(", "))
    })?;
    Ok(Warning {
        before_ms: duration_ms(time)?,
        signal,
    })
}

/// Parses `--on-disconnect`: `fence` (stop, restart elsewhere), `keep`, `wait`, `wait:2h`. The server validates it.
pub fn on_disconnect(text: &str) -> Result<DisconnectSpec, Failure> {
    let (mode, wait) = match text.split_once(':') {
        Some((mode, time)) => (mode, Some(duration_ms(time)?)),
        None => (text, None),
    };
    Ok(DisconnectSpec {
        mode: mode.trim().to_ascii_lowercase(),
        wait_ms: wait,
    })
}

/// A duration setting that can be disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionalDuration {
    Off,
    Ms(u64),
}

impl OptionalDuration {
    /// Returns the duration in milliseconds, or `None` if disabled.
    pub fn ms(self) -> Option<u64> {
        match self {
            Self::Off => None,
            Self::Ms(ms) => Some(ms),
        }
    }
}

/// Parses a duration such as `30m`, or `off`.
pub fn optional_duration(text: &str) -> Result<OptionalDuration, Failure> {
    match text.trim() {
        "off" => Ok(OptionalDuration::Off),
        text => duration_ms(text).map(OptionalDuration::Ms),
    }
}

/// Parses a duration such as `1h30m`.
pub fn duration(text: &str) -> Result<Duration, Failure> {
    duration_ms(text).map(Duration::from_millis)
}

pub fn duration_ms(text: &str) -> Result<u64, Failure> {
    let invalid = |hint: &str| {
        Failure::usage(format!("`{text}` is not a duration"))
            .allowed(DURATION_ALLOWED)
            .hint(hint)
    };
    let mut rest = text.trim();
    if rest.is_empty() {
        return Err(invalid("use a duration such as 2h"));
    }
    let mut total: u128 = 0;
    while !rest.is_empty() {
        let unit_at = rest
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .ok_or_else(|| invalid("add a unit: s, m, h or d"))?;
        let number =
            decimal_milli(&rest[..unit_at]).ok_or_else(|| invalid("use a duration such as 2h"))?;
        rest = &rest[unit_at..];
        let next_at = rest
            .find(|c: char| !c.is_ascii_alphabetic())
            .unwrap_or(rest.len());
        let unit = rest[..next_at].to_ascii_lowercase();
        let Some((_, factor)) = DURATION_UNITS.iter().find(|(name, _)| *name == unit) else {
            return Err(invalid("units are ms, s, m, h, d and w"));
        };
        total += u128::from(number) * u128::from(*factor) / 1000;
        rest = &rest[next_at..];
    }
    match u64::try_from(total) {
        Ok(0) => Err(invalid("the duration must be greater than zero")),
        // More than ten years is almost certainly a typo. The limit also keeps microsecond values from overflowing.
        Ok(ms) if ms <= 315_360_000_000 => Ok(ms),
        _ => Err(invalid("the maximum is 3650d")),
    }
}

/// Parses a duration into milliseconds, also accepting `0` and `0s`.
pub fn duration_or_zero_ms(text: &str) -> Result<u64, Failure> {
    match text.trim() {
        "0" | "0s" => Ok(0),
        text => duration_ms(text),
    }
}

pub fn gpus(text: &str) -> Result<u32, Failure> {
    text.trim().parse().map_err(|_| {
        let failure = Failure::usage(format!("`{text}` is not a whole number of GPUs"));
        let failure = failure.allowed("0, 1, 2, …");
        match gpu_fraction_milli(text) {
            Ok(_) => failure.hint(format!(
                "for a fraction of a GPU, use --gpu-fraction {}",
                text.trim()
            )),
            Err(_) => failure,
        }
    })
}

/// Parses a GPU fraction from 0.01 to 0.99 into thousandths.
pub fn gpu_fraction_milli(text: &str) -> Result<u32, Failure> {
    let invalid = |hint: &str| {
        Failure::usage(format!("`{text}` is not a valid GPU fraction"))
            .allowed("0.01 to 0.99")
            .hint(hint.to_owned())
    };
    match decimal_milli(text.trim()) {
        Some(milli @ 10..=990) => Ok(milli as u32),
        Some(1000..) => Err(invalid("request whole GPUs with --gpus")),
        Some(_) => Err(invalid("the minimum is 0.01; use --gpus 0 for no GPU")),
        None => Err(invalid("use a decimal such as 0.5")),
    }
}

/// Parses a possibly fractional GPU count into thousandths.
pub fn gpus_milli(text: &str) -> Result<u64, Failure> {
    decimal_milli(text.trim()).ok_or_else(|| {
        Failure::usage(format!("`{text}` is not a number of GPUs")).allowed("0, 1.5, 8, …")
    })
}

/// Parses a positive CPU count into thousandths.
pub fn cpus_milli(text: &str) -> Result<u64, Failure> {
    match decimal_milli(text.trim()) {
        Some(milli) if milli > 0 => Ok(milli),
        _ => Err(Failure::usage(format!("`{text}` is not a number of CPUs"))
            .allowed("more than 0: 0.5, 1, 16")
            .hint("omit --cpus to reserve no CPUs")),
    }
}

/// Parses an amount of money into millionths of the currency unit.
pub fn money_micro(text: &str) -> Result<u64, Failure> {
    let invalid = || {
        Failure::usage(format!("`{text}` is not an amount of money"))
            .allowed("0, 2, 2.50, up to 6 decimals")
    };
    decimal(text.trim(), 6).ok_or_else(invalid)
}

/// Parses `KEY=VALUE` with a non-empty key.
pub fn key_value(text: &str) -> Result<(String, String), Failure> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        _ => Err(Failure::usage(format!("`{text}` is not KEY=VALUE"))
            .allowed("KEY=VALUE")
            .hint("for example team=nlp")),
    }
}

/// Parses a cost tag as `KEY=VALUE`. Neither side may be empty.
pub fn tag(text: &str) -> Result<(String, String), Failure> {
    let (key, value) = key_value(text)?;
    if value.trim().is_empty() {
        return Err(Failure::usage(format!("tag `{key}` has no value"))
            .allowed("KEY=VALUE")
            .hint(format!("--tag {key}=…")));
    }
    Ok((key, value.trim().to_owned()))
}

/// Parses an environment variable as `KEY=VALUE` and validates its name.
pub fn environment(text: &str) -> Result<(String, String), Failure> {
    let (key, value) = key_value(text)?;
    environment_name(&key)?;
    if value.contains('\0') {
        return Err(
            Failure::usage(format!("the value of {key} contains a NUL byte"))
                .allowed("any text without NUL"),
        );
    }
    Ok((key, value))
}

/// Checks that an environment variable name is valid and not reserved by the platform.
pub fn environment_name(key: &str) -> Result<(), Failure> {
    let letters = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if key.is_empty() || !letters || key.starts_with(|c: char| c.is_ascii_digit()) {
        return Err(
            Failure::usage(format!("`{key}` is not a valid environment variable name"))
                .allowed("letters, digits and _, not starting with a digit"),
        );
    }
    if key.starts_with("PLATFORM_") {
        return Err(
            Failure::usage(format!("`{key}` is reserved for the platform"))
                .allowed("names that do not start with PLATFORM_")
                .hint("choose another name"),
        );
    }
    Ok(())
}

/// Parses a time ago (`7d`) or a date (see [`date_us`]) into microseconds since the epoch.
pub fn timestamp_us(text: &str, now_us: u64, zone: &Zone) -> Result<u64, Failure> {
    if let Ok(ms) = duration_ms(text) {
        return Ok(now_us.saturating_sub(ms.saturating_mul(1000)));
    }
    absolute_time_us(text, zone).ok_or_else(|| {
        Failure::usage(format!("`{text}` is neither a duration nor a date"))
            .allowed(format!("7d, 12h, {TIMES_ALLOWED}"))
    })
}

/// Parses a month, date or time into microseconds since the epoch. Without an offset, the platform's time zone applies
/// instead of the user's, because budgets, prices and reports share one calendar.
pub fn date_us(text: &str, zone: &Zone) -> Result<u64, Failure> {
    absolute_time_us(text, zone)
        .ok_or_else(|| Failure::usage(format!("`{text}` is not a date")).allowed(TIMES_ALLOWED))
}

fn absolute_time_us(text: &str, zone: &Zone) -> Option<u64> {
    let text = text.trim();
    if let Ok(timestamp) = text.parse::<jiff::Timestamp>() {
        return u64::try_from(timestamp.as_microsecond()).ok();
    }
    // Accept a trailing "UTC", so that times can be copied from reports.
    if let Some(plain) = text.strip_suffix("UTC") {
        return local_us(plain.trim_end());
    }
    let plain = text.strip_suffix(zone.label()).unwrap_or(text);
    Some(zone.utc_us(local_us(plain.trim_end())?))
}

/// Parses a date or time without a zone into microseconds since 1970-01-01 00:00 local time.
fn local_us(text: &str) -> Option<u64> {
    if let Some(first) = platform_spec::parse_month(text) {
        return Some(first.start_us());
    }
    // Reject zones and offsets explicitly, because the civil time parser would silently ignore them.
    let is_plain = |letter: char| letter.is_ascii_digit() || "-:. T".contains(letter);
    let has_offset = text
        .bytes()
        .skip("2026-11-01".len())
        .any(|byte| byte == b'-');
    if has_offset || !text.chars().all(is_plain) {
        return None;
    }
    let time: jiff::civil::DateTime = text.parse().ok()?;
    let time = time.to_zoned_datetime(jiff::tz::TimeZone::UTC).ok()?;
    u64::try_from(time.timestamp().as_microsecond()).ok()
}

/// Validates the syntax of a relative or absolute time. It is resolved later, once the time zone is known.
pub fn timestamp_text(text: &str) -> Result<String, Failure> {
    timestamp_us(text, u64::MAX, &placeholder_zone(text)).map(|_| text.to_owned())
}

/// Validates the syntax of a date. It is resolved later, once the time zone is known.
pub fn date_text(text: &str) -> Result<String, Failure> {
    date_us(text, &placeholder_zone(text)).map(|_| text.to_owned())
}

/// Returns a stand-in time zone for syntax checks, named after the zone at the end of `text` (`Europe/Berlin`).
fn placeholder_zone(text: &str) -> Zone {
    let last = text.trim().rsplit_once(' ').map(|(_, last)| last);
    Zone {
        name: last
            .filter(|last| last.contains('/'))
            .unwrap_or_default()
            .to_owned(),
        offsets: Vec::new(),
    }
}

/// Parses the GPU memory cap of an ML model as `MODEL=SIZE`, such as `bert=20G`. Returns the cap in MiB.
pub fn model_size(text: &str) -> Result<(String, u64), Failure> {
    let (key, value) = key_value(text)?;
    Ok((key, size_mib(&value)?))
}

/// Parses the hourly price of a GPU model, such as `A100-80G=2.50`.
pub fn model_money(text: &str) -> Result<(String, u64), Failure> {
    let (key, value) = key_value(text)?;
    Ok((key, money_micro(&value)?))
}

/// Parses a required tag and its allowed values: `KEY` or `KEY=VALUE,VALUE`.
pub fn tag_rule(text: &str) -> Result<(String, Vec<String>), Failure> {
    let (key, values) = text.split_once('=').unwrap_or((text, ""));
    if key.trim().is_empty() {
        return Err(Failure::usage(format!("missing tag key in `{text}`"))
            .allowed("KEY, or KEY=VALUE,VALUE"));
    }
    let values = values
        .split(',')
        .map(str::trim)
        .filter(|v| !v.is_empty())
        .map(str::to_owned)
        .collect();
    Ok((key.trim().to_owned(), values))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pools {
    pub first: String,
    pub fallbacks: Vec<String>,
}

/// Parses a comma-separated list of pools. The server checks that they exist.
pub fn pools(text: &str) -> Result<Pools, Failure> {
    let mut names = text.split(',').map(|pool| pool.trim().to_owned());
    let first = names.next().unwrap_or_default();
    let fallbacks: Vec<String> = names.collect();
    if first.is_empty() || fallbacks.iter().any(String::is_empty) {
        return Err(Failure::usage(format!("empty pool name in `{text}`"))
            .allowed("a100, or a100,t4 to fall back to t4 when a100 is full")
            .hint("platform pools list"));
    }
    Ok(Pools { first, fallbacks })
}

/// Parses a run id. A bare number is short for `run-N`.
pub fn run_id(text: &str) -> Result<String, Failure> {
    let trimmed = text.trim();
    if !trimmed.is_empty() && trimmed.bytes().all(|b| b.is_ascii_digit()) {
        return Ok(format!("run-{trimmed}"));
    }
    let plain = trimmed
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.');
    if plain
        && ["run-", "local-", "dev-"]
            .iter()
            .any(|prefix| trimmed.starts_with(prefix))
    {
        return Ok(trimmed.to_owned());
    }
    Err(Failure::usage(format!("`{text}` is not a run id"))
        .allowed("run-17, or 17")
        .hint("platform runs list"))
}

/// Parses an array id. A bare number is short for `array-N`.
pub fn array_id(text: &str) -> Result<String, Failure> {
    let trimmed = text.trim();
    let digits = trimmed.strip_prefix("array-").unwrap_or(trimmed);
    if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) {
        return Ok(format!("array-{digits}"));
    }
    Err(Failure::usage(format!("`{text}` is not an array id"))
        .allowed("array-17, or 17")
        .hint("platform runs list"))
}

/// Parses an array id if `text` starts with `array-`, and a run id otherwise.
pub fn run_or_array(text: &str) -> Result<String, Failure> {
    if text.trim().starts_with("array-") {
        array_id(text)
    } else {
        run_id(text)
    }
}

/// Parses a run dependency with an optional condition: `17`, `run-17:ok`, `run-17:any`.
pub fn dependency(text: &str) -> Result<String, Failure> {
    let (run, condition) = text.split_once(':').unwrap_or((text, "ok"));
    match (run_or_array(run), condition) {
        (Ok(run), "ok" | "any") => Ok(format!("{run}:{condition}")),
        _ => Err(Failure::usage(format!("invalid run dependency `{text}`"))
            .allowed("run-17, run-17:ok, run-17:any, array-17")
            .hint("platform runs list")),
    }
}

fn decimal_milli(text: &str) -> Option<u64> {
    decimal(text, 3)
}

/// Parses a non-negative decimal exactly, scaled by 10^`places`. Extra decimal places are rejected, not truncated.
fn decimal(text: &str, places: usize) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
    if (whole.is_empty() && part.is_empty())
        || !digits(whole)
        || !digits(part)
        || part.len() > places
    {
        return None;
    }
    let whole: u64 = if whole.is_empty() {
        0
    } else {
        whole.parse().ok()?
    };
    let part: u64 = format!("{part:0<places$}").parse().ok()?;
    whole
        .checked_mul(10u64.pow(places as u32))?
        .checked_add(part)
}

/// Returns the entry of `known` closest to `input` by edit distance, if `input` is a plausible typo of it.
pub fn nearest<'a>(input: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let near = known
        .into_iter()
        .map(|word| (edit_distance(input, word), word))
        .min()?;
    (near.0 <= near.1.len().max(input.len()) / 2).then_some(near.1)
}

fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, to) in b.iter().enumerate() {
            let substitute = diagonal + usize::from(from != *to);
            diagonal = row[j + 1];
            row[j + 1] = substitute.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

/// Parses a container registry with an optional path prefix, such as `registry.example/team`.
pub fn registry(text: &str) -> Result<String, Failure> {
    let text = text.trim_end_matches('/');
    // Validate the registry by parsing an image name in it. A name without a host would refer to a public registry.
    let name = format!("{text}/environments");
    let is_registry = ImageName::parse(&name).is_some_and(|name| name.registry().is_some());
    if is_registry {
        return Ok(text.to_owned());
    }
    Err(Failure::usage(format!("invalid registry `{text}`"))
        .allowed("HOST or HOST:PORT, optionally followed by a path, as in registry.example/team"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_messages(parse: impl Fn(&str) -> Result<u64, Failure>, input: &[&str]) -> String {
        input
            .iter()
            .map(|text| format!("{}\n", parse(text).expect_err(text)))
            .collect()
    }

    #[test]
    fn parses_sizes_with_units() {
        let parsed: Vec<u64> = ["20G", "512M", "80GiB", "1T", "1.5G", "20 gb", "2048K"]
            .iter()
            .map(|t| size_mib(t).unwrap())
            .collect();
        assert_eq!(parsed, [20480, 512, 81920, 1 << 20, 1536, 20480, 2]);
    }

    #[test]
    fn invalid_size_error_shows_valid_format() {
        insta::assert_snapshot!(error_messages(
            size_mib,
            &[
                "20",
                "20Q",
                "",
                "G",
                "-1G",
                "0G",
                "12K",
                "1e3G",
                "99999999999999999999T"
            ]
        ));
    }

    #[test]
    fn parses_durations_with_units() {
        let parsed: Vec<u64> = ["2h", "90m", "30s", "1h30m", "7d", "250ms", "1.5h"]
            .iter()
            .map(|t| duration_ms(t).unwrap())
            .collect();
        assert_eq!(
            parsed,
            [
                7_200_000,
                5_400_000,
                30_000,
                5_400_000,
                604_800_000,
                250,
                5_400_000
            ]
        );
    }

    #[test]
    fn invalid_duration_error_shows_valid_format() {
        insta::assert_snapshot!(error_messages(
            duration_ms,
            &["2", "", "2x", "h", "-2h", "0s", "99999d", "2h 3"]
        ));
    }

    #[test]
    fn gpu_fraction_must_be_1_to_99_percent() {
        let parsed: Vec<u32> = ["0.01", "0.5", ".25", "0.333", "0.99"]
            .iter()
            .map(|t| gpu_fraction_milli(t).unwrap())
            .collect();
        assert_eq!(parsed, [10, 500, 250, 333, 990]);
        insta::assert_snapshot!(error_messages(
            |t| gpu_fraction_milli(t).map(u64::from),
            &["0", "1", "1.5", "0.001", "half", "-0.5", "NaN"]
        ));
    }

    #[test]
    fn parses_money_with_six_decimal_places() {
        assert_eq!(money_micro("2.5").unwrap(), 2_500_000);
        assert_eq!(money_micro("0.000001").unwrap(), 1);
        assert!(money_micro("0.0000001").is_err());
        assert!(money_micro("-1").is_err());
    }

    #[test]
    fn pairs_need_a_key_and_an_equals_sign() {
        assert_eq!(
            tag("team=nlp").unwrap(),
            ("team".to_owned(), "nlp".to_owned())
        );
        assert_eq!(
            environment("A=b=c").unwrap(),
            ("A".to_owned(), "b=c".to_owned())
        );
        let refused: String = ["team", "=nlp", "team="]
            .iter()
            .map(|t| format!("{}\n", tag(t).unwrap_err()))
            .collect();
        let environments: String = ["1A=b", "A-B=c", "PLATFORM_RUN_ID=x"]
            .iter()
            .map(|t| format!("{}\n", environment(t).unwrap_err()))
            .collect();
        insta::assert_snapshot!(refused + &environments);
    }

    #[test]
    fn parses_relative_and_absolute_times() {
        const DAY_S: u64 = 86_400;
        let utc = &Zone::default();
        assert_eq!(timestamp_us("1d", 86_400_000_000 + 5, utc).unwrap(), 5);
        for (text, seconds) in [
            ("1970-01-02", DAY_S),
            ("1970-01-02T00:07", DAY_S + 420),
            ("1970-01-02 00:07", DAY_S + 420),
            (" 1970-01-02T00:07:30 ", DAY_S + 450),
            ("1970-01-02 00:07:30 UTC", DAY_S + 450),
            ("1970-01-02 UTC", DAY_S),
            ("1970-01-02T00:07:30Z", DAY_S + 450),
            ("1970-01-02T01:07+01:00", DAY_S + 420),
            ("1970-01-01T19:07:00-05:00", DAY_S + 420),
        ] {
            assert_eq!(
                timestamp_us(text, 0, utc).unwrap(),
                seconds * 1_000_000,
                "{text}"
            );
            assert_eq!(date_us(text, utc).unwrap(), seconds * 1_000_000, "{text}");
        }
        for input in [
            "yesterday",
            "2027-13-01",
            "2027-01-01T25:00",
            "2027-01-01T08:00 CET",
            "2027-01-01T08:00[Europe/Berlin]",
            "2027-01-01-05:00",
            "1969-12-31",
            "",
        ] {
            assert!(timestamp_us(input, 0, utc).is_err(), "{input}");
            assert!(date_us(input, utc).is_err(), "{input}");
        }
        assert!(date_us("7d", utc).is_err());
    }

    #[test]
    fn pool_list_keeps_order_and_rejects_empty_names() {
        let parsed = pools("a100, t4,cpu").unwrap();
        assert_eq!(
            (parsed.first.as_str(), parsed.fallbacks),
            ("a100", vec!["t4".to_owned(), "cpu".to_owned()])
        );
        assert_eq!(pools("a100").unwrap().fallbacks, Vec::<String>::new());
        for input in ["", ",t4", "a100,", "a100,,t4"] {
            assert!(pools(input).is_err(), "{input}");
        }
    }

    #[test]
    fn run_id_accepts_full_id_or_number() {
        assert_eq!(run_id("17").unwrap(), "run-17");
        assert_eq!(run_id("run-17.0a1b2c3d").unwrap(), "run-17.0a1b2c3d");
        assert!(run_id("../etc").is_err());
        assert!(run_id("").is_err());
    }

    #[test]
    fn misspelled_name_gets_suggestion_only_if_one_is_similar() {
        assert_eq!(nearest("gpu", ["gpus", "memory", "name"]), Some("gpus"));
        assert_eq!(
            nearest("timelimit", ["time_limit", "tags"]),
            Some("time_limit")
        );
        assert_eq!(nearest("zzzzzzzz", ["gpus", "memory"]), None);
    }

    #[test]
    fn registry_requires_valid_host() {
        for (text, parsed) in [
            ("registry.example/team/", "registry.example/team"),
            ("localhost:5000", "localhost:5000"),
        ] {
            assert_eq!(registry(text).as_deref(), Ok(parsed));
        }
        for input in [
            "",
            "team",
            "https://registry.example",
            "registry.example/Team",
        ] {
            assert!(
                registry(input).unwrap_err().body.allowed.is_some(),
                "{input}"
            );
        }
    }
}
