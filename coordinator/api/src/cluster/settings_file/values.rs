//! Converts values to and from the units of the command line. Nothing is rounded on the way out, so every value reads back.

use coordinator_core::budgets::BudgetPeriod;
use coordinator_services::time_zone;
use jiff::Timestamp;
use platform_spec::provisioning::HostKind;
use platform_spec::{
    DeploymentAccess, Exception, FaultResponse, InvalidValue, PoolName, PoolOrder, Role,
    SharedCost, TagMode, TenantName, UserName, Zone,
};
use std::fmt::Write;

/// The notation of one type of value.
pub struct Format<T> {
    pub parse: fn(&str) -> Result<T, InvalidValue>,
    pub print: fn(&T) -> String,
    is_quoted: bool,
}

impl<T> Format<T> {
    const fn quoted(parse: fn(&str) -> Result<T, InvalidValue>, print: fn(&T) -> String) -> Self {
        Self {
            parse,
            print,
            is_quoted: true,
        }
    }

    const fn bare(parse: fn(&str) -> Result<T, InvalidValue>, print: fn(&T) -> String) -> Self {
        Self {
            parse,
            print,
            is_quoted: false,
        }
    }

    pub fn to_toml(&self, value: &T) -> String {
        let text = (self.print)(value);
        if self.is_quoted { quote(&text) } else { text }
    }
}

const MIB: u128 = 1 << 20;
const SIZE_UNITS: [(&str, u128); 5] = [
    ("T", 1 << 40),
    ("G", 1 << 30),
    ("M", MIB),
    ("K", 1 << 10),
    ("B", 1),
];
const DURATION_UNITS: [(&str, u128); 6] = [
    ("w", 604_800_000),
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

pub const TEXT: Format<String> = Format::quoted(|text| Ok(text.to_owned()), String::clone);
pub const TENANT: Format<TenantName> =
    Format::quoted(|text| Ok(TenantName::new(text)?), ToString::to_string);
pub const POOL: Format<PoolName> =
    Format::quoted(|text| Ok(PoolName::new(text)?), ToString::to_string);
pub const USER: Format<UserName> =
    Format::quoted(|text| Ok(UserName::new(text)?), ToString::to_string);
pub const ACCESS: Format<DeploymentAccess> =
    Format::quoted(DeploymentAccess::parse, ToString::to_string);
pub const ZONE: Format<Zone> = Format::quoted(time_zone::look_up, |zone| zone.label().to_owned());
pub const TAG: Format<(String, String)> =
    Format::quoted(parse_tag, |(key, value)| format!("{key}={value}"));
pub const TIME: Format<u64> = Format::quoted(parse_time_us, |us| time_text(*us));

pub const FLAG: Format<bool> = Format::bare(
    |text| match text {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => or_invalid(text.parse().ok(), text, "true, false"),
    },
    ToString::to_string,
);
pub const COUNT: Format<u32> = Format::bare(
    |text| or_invalid(text.parse().ok(), text, "a whole number, 0 or more"),
    ToString::to_string,
);
pub const INTEGER: Format<i32> = Format::bare(
    |text| or_invalid(text.parse().ok(), text, "a whole number"),
    ToString::to_string,
);
pub const RATIO: Format<f64> = Format::bare(
    |text| {
        or_invalid(
            text.parse().ok().filter(|ratio: &f64| ratio.is_finite()),
            text,
            "0 to 1",
        )
    },
    ToString::to_string,
);
/// GPUs or CPUs, stored in thousandths.
pub const MILLI: Format<u64> = Format::bare(
    |text| or_invalid(decimal(text, 3), text, "0, 1.5, 8, with up to 3 decimals"),
    |milli| decimal_text(*milli, 3),
);
pub const MONEY: Format<u64> = Format::bare(
    |text| {
        or_invalid(
            decimal(text, 6),
            text,
            "0, 2.50, 5000, with up to 6 decimals",
        )
    },
    |micro| decimal_text(*micro, 6),
);

pub const BYTES: Format<u64> = Format::quoted(
    |text| parse_size(text, 1),
    |bytes| size_text((*bytes).into()),
);
/// Stored in MiB.
pub const MEMORY: Format<u64> = Format::quoted(
    |text| parse_size(text, MIB),
    |mib| size_text(u128::from(*mib) * MIB),
);
pub const MILLI_OR_NONE: Format<Option<u64>> = Format::bare(
    |text| parse_limit(text, &MILLI),
    |milli| milli.as_ref().map_or_else(|| quote("none"), MILLI.print),
);
pub const MEMORY_OR_NONE: Format<Option<u64>> = Format::quoted(
    |text| parse_limit(text, &MEMORY),
    |mib| mib.as_ref().map_or_else(|| "none".to_owned(), MEMORY.print),
);
pub const DURATION: Format<u64> = Format::quoted(parse_duration_ms, |ms| duration_text(*ms));
pub const DURATION_OR_OFF: Format<Option<u64>> = Format::quoted(
    |text| {
        if text == "off" {
            Ok(None)
        } else {
            parse_duration_ms(text).map(Some)
        }
    },
    |ms| ms.map_or_else(|| "off".to_owned(), duration_text),
);

/// The format of an enum, from its variants and the function that names them.
macro_rules! choice {
    ($variants:expr, $name:expr) => {
        Format::quoted(
            |text| parse_choice(text, &$variants, $name),
            |value| $name(*value).to_owned(),
        )
    };
}

pub const ORDER: Format<PoolOrder> =
    choice!(PoolOrder::ALL.map(|(order, _)| order), PoolOrder::as_str);
pub const HOST: Format<HostKind> = choice!(HostKind::ALL, HostKind::as_str);
pub const EXCEPTION: Format<Exception> = choice!(Exception::ALL, Exception::as_str);
pub const RESPONSE: Format<FaultResponse> = choice!(FaultResponse::ALL, FaultResponse::as_str);
pub const ROLE: Format<Role> = choice!(
    [Role::Member, Role::TenantAdmin, Role::PlatformAdmin],
    Role::as_str
);
pub const TAG_MODE: Format<TagMode> = choice!(
    [TagMode::Off, TagMode::Warn, TagMode::Enforce],
    tag_mode_name
);
pub const SHARED_COST: Format<SharedCost> = choice!(
    [SharedCost::Keep, SharedCost::Usage, SharedCost::Even],
    shared_cost_name
);
pub const PERIOD: Format<BudgetPeriod> = choice!(
    [
        BudgetPeriod::Week,
        BudgetPeriod::Month,
        BudgetPeriod::Quarter,
        BudgetPeriod::Once
    ],
    BudgetPeriod::as_str
);

fn tag_mode_name(mode: TagMode) -> &'static str {
    match mode {
        TagMode::Off => "off",
        TagMode::Warn => "warn",
        TagMode::Enforce => "enforce",
    }
}

fn shared_cost_name(rule: SharedCost) -> &'static str {
    match rule {
        SharedCost::Keep => "keep",
        SharedCost::Usage => "usage",
        SharedCost::Even => "even",
    }
}

/// Writes a TOML string. It is always one line in double quotes, whatever a library's version would prefer.
pub fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => quoted.extend(['\\', letter]),
            _ if letter.is_control() => {
                write!(quoted, "\\u{:04X}", u32::from(letter)).expect("a string accepts any text")
            }
            _ => quoted.push(letter),
        }
    }
    quoted + "\""
}

fn or_invalid<T>(value: Option<T>, text: &str, allowed: &str) -> Result<T, InvalidValue> {
    value.ok_or_else(|| InvalidValue::new(format!("invalid value {text:?}")).allowed(allowed))
}

fn parse_choice<T: Copy>(
    text: &str,
    variants: &[T],
    name: fn(T) -> &'static str,
) -> Result<T, InvalidValue> {
    let names: Vec<&str> = variants.iter().copied().map(name).collect();
    or_invalid(
        variants
            .iter()
            .copied()
            .find(|variant| name(*variant) == text),
        text,
        &names.join(", "),
    )
}

fn parse_limit(text: &str, amount: &Format<u64>) -> Result<Option<u64>, InvalidValue> {
    match text {
        "none" | "off" => Ok(None),
        _ => (amount.parse)(text).map(Some),
    }
}

fn parse_tag(text: &str) -> Result<(String, String), InvalidValue> {
    let (key, value) = or_invalid(text.split_once('='), text, "KEY=VALUE, such as team=nlp")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn parse_time_us(text: &str) -> Result<u64, InvalidValue> {
    let time = text.parse::<Timestamp>().ok();
    let us = time.and_then(|time| u64::try_from(time.as_microsecond()).ok());
    or_invalid(
        us,
        text,
        "a time with its offset, such as 2030-01-01T00:00+01:00",
    )
}

fn time_text(us: u64) -> String {
    let time = i64::try_from(us)
        .ok()
        .and_then(|us| Timestamp::from_microsecond(us).ok());
    time.unwrap_or(Timestamp::MAX).to_string()
}

/// Parses a decimal exactly, multiplied by 10^`places`.
fn decimal<T: std::str::FromStr>(text: &str, places: usize) -> Option<T> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > places || !whole.ends_with(|last: char| last.is_ascii_digit()) {
        return None;
    }
    format!("{whole}{fraction:0<places$}").parse().ok()
}

fn decimal_text(scaled: u64, places: usize) -> String {
    let digits = format!("{scaled:0width$}", width = places + 1);
    let (whole, fraction) = digits.split_at(digits.len() - places);
    match fraction.trim_end_matches('0') {
        "" => whole.to_owned(),
        fraction => format!("{whole}.{fraction}"),
    }
}

/// Sums numbers with units, such as `1h30m`. Only 0 needs no unit.
fn quantity(text: &str, units: &[(&str, u128)]) -> Option<u128> {
    if text == "0" {
        return Some(0);
    }

    let mut total_milli: u128 = 0;
    let mut rest = text.trim();
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit = &tail[..tail.len() - rest.len()];
        let (_, factor) = units
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
        total_milli = total_milli.checked_add(factor.checked_mul(decimal(number.trim(), 3)?)?)?;
        if rest.is_empty() {
            return Some(total_milli / 1000);
        }
    }
}

/// Uses the largest unit that divides the amount.
fn quantity_text(amount: u128, units: &[(&str, u128)]) -> String {
    match units
        .iter()
        .find(|(_, factor)| amount > 0 && amount.is_multiple_of(*factor))
    {
        Some((name, factor)) => format!("{}{name}", amount / factor),
        None => amount.to_string(),
    }
}

fn parse_duration_ms(text: &str) -> Result<u64, InvalidValue> {
    let ms = quantity(text, &DURATION_UNITS).and_then(|ms| u64::try_from(ms).ok());
    or_invalid(
        ms,
        text,
        "a duration such as \"30s\", \"90m\", \"1h30m\" or \"7d\"",
    )
}

fn duration_text(ms: u64) -> String {
    // Weeks are read, but written as days.
    quantity_text(ms.into(), &DURATION_UNITS[1..])
}

fn parse_size(text: &str, unit_bytes: u128) -> Result<u64, InvalidValue> {
    // `G`, `GB`, `Gi` and `GiB` are the same.
    let upper = text.trim().to_ascii_uppercase();
    let short = upper
        .strip_suffix("IB")
        .or_else(|| upper.strip_suffix(['B', 'I']));
    let short = short
        .filter(|short| short.ends_with(char::is_alphabetic))
        .unwrap_or(&upper);

    let bytes = quantity(short, &SIZE_UNITS).filter(|bytes| *bytes == 0 || *bytes >= unit_bytes);
    let size = bytes.and_then(|bytes| u64::try_from(bytes / unit_bytes).ok());
    or_invalid(size, text, "a size such as \"512M\", \"20G\" or \"1.5T\"")
}

fn size_text(bytes: u128) -> String {
    quantity_text(bytes, &SIZE_UNITS)
}
