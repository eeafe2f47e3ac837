//! Limits on stored files, which clients check before they upload.

/// Maximum blob size, chosen to fit model weights.
pub const MAX_BLOB_BYTES: u64 = 64 * 1024 * 1024 * 1024;

/// Formats a size in the largest binary unit in which it is at least 1.
pub fn format_bytes(bytes: u64) -> String {
    let mut unit = 1u64;
    for name in ["B", "KiB", "MiB", "GiB"] {
        if bytes < unit * 1024 {
            return scaled(bytes, unit, name);
        }
        unit *= 1024;
    }
    scaled(bytes, unit, "TiB")
}

fn scaled(bytes: u64, unit: u64, name: &str) -> String {
    if unit == 1 {
        format!("{bytes} B")
    } else {
        format!("{}.{} {name}", bytes / unit, bytes % unit * 10 / unit)
    }
}

/// Checks that an artifact or model file path is relative, `/`-separated and cannot escape its folder on any OS.
pub fn check_path(path: &str) -> Result<(), String> {
    let truncated = || path.chars().take(80).collect::<String>();
    if path.is_empty() || path.len() > 1024 {
        return Err(format!(
            "path must be 1 to 1024 bytes long, got {}",
            path.len()
        ));
    }
    if path.chars().any(|c| c.is_control() || c == '\\') {
        return Err(format!(
            "path {:?} contains a control character or a backslash",
            truncated()
        ));
    }
    if path
        .split('/')
        .any(|part| part.is_empty() || part == "." || part == "..")
    {
        return Err(format!(
            "path {:?} is not a plain relative path: no leading '/', no empty part, no '.' and no '..'",
            truncated()
        ));
    }
    // Reject paths such as `C:x`, which refer to a drive on Windows.
    if path.as_bytes().get(1) == Some(&b':') {
        return Err(format!(
            "path {:?} must not start with a drive letter",
            truncated()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_paths_that_escape_the_folder() {
        for good in ["a", "a/b.txt", "model/.hidden", "a..b", "ünïcode"] {
            assert_eq!(check_path(good), Ok(()), "{good}");
        }
        for bad in [
            "", "/a", "a/", "a//b", "..", "a/../b", "./a", "a\\b", "a\u{0}", "a\nb", "C:a",
        ] {
            assert!(check_path(bad).is_err(), "{bad}");
        }
    }
}
