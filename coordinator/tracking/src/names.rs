//! Validates names on input, so that they are safe to use in paths, URLs and terminals.

use crate::limits::MAX_NAME_BYTES;

fn is_lower_hex(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}

/// Returns whether `text` is a run id: `run-17`, `local-` with 26 alphanumerics, or `dev-` with 8 hex digits. A nested
/// run appends `.` and hex digits.
pub fn is_tracked_run(text: &str) -> bool {
    if text.len() > 128 {
        return false;
    }
    let mut parts = text.split('.');
    let Some(base) = parts.next() else {
        return false;
    };
    let is_valid_base = if let Some(number) = base.strip_prefix("run-") {
        !number.is_empty()
            && number.len() <= 20
            && !number.starts_with('0')
            && number.bytes().all(|byte| byte.is_ascii_digit())
    } else if let Some(suffix) = base.strip_prefix("local-") {
        suffix.len() == 26 && suffix.bytes().all(|byte| byte.is_ascii_alphanumeric())
    } else if let Some(suffix) = base.strip_prefix("dev-") {
        suffix.len() == 8 && is_lower_hex(suffix)
    } else {
        false
    };
    is_valid_base && parts.all(|nested| (1..=32).contains(&nested.len()) && is_lower_hex(nested))
}

/// Checks the name of a metric, a parameter or a tag.
pub(crate) fn check_key(kind: &str, key: &str) -> Result<(), String> {
    if key.is_empty() {
        Err(format!("a {kind} has an empty name"))
    } else if key.len() > MAX_NAME_BYTES {
        Err(format!(
            "{kind} name has {} bytes, but the maximum is {MAX_NAME_BYTES}: {:?}...",
            key.len(),
            key.chars().take(40).collect::<String>()
        ))
    } else if key.chars().any(char::is_control) {
        Err(format!("{kind} name {key:?} contains a control character"))
    } else {
        Ok(())
    }
}

pub(crate) fn check_model(name: &str) -> Result<(), String> {
    if platform_spec::is_name(name) {
        Ok(())
    } else {
        Err(format!(
            "invalid model name {:?}: expected 1 to 63 lower-case letters, digits, '-', '_' or '.', \
             beginning with a letter or digit",
            name.chars().take(80).collect::<String>()
        ))
    }
}

/// Rejects the paths at which nodes store the logs of a run. Only nodes write them.
pub fn check_not_log(run: &str, path: &str) -> Result<(), String> {
    let is_submitted = run.starts_with("run-") && !run.contains('.');
    let name = path.strip_prefix("logs/attempt-").unwrap_or_default();
    if is_submitted && name.contains("-member-") && name.ends_with(".log") {
        return Err(format!(
            "{path:?} is the stored log of {run}, which cannot be replaced or deleted; use another path"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_run_id_format() {
        for good in [
            "run-17",
            "run-17.a1b2c3d4",
            "run-17.a1b2c3d4.00000000",
            "local-01ARZ3NDEKTSV4RRFFQ69G5FAV",
            "dev-0a1b2c3d",
        ] {
            assert!(is_tracked_run(good), "{good}");
        }
        for bad in [
            "", "run-", "run-0", "run-x", "run-1.", "run-1.G", "run-1/..", "local-1", "dev-1",
            "../run-1", "run-1\n",
        ] {
            assert!(!is_tracked_run(bad), "{bad}");
        }
    }

    #[test]
    fn rejects_empty_overlong_and_control_character_keys() {
        assert_eq!(check_key("metric", &"k".repeat(250)), Ok(()));
        assert!(check_key("metric", &"k".repeat(251)).is_err());
        assert!(check_key("metric", "").is_err());
        assert!(check_key("metric", "a\u{1b}[31m").is_err());
    }
}
