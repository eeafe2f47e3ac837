//! Shebang parsing: `#!/usr/bin/env -S bash -e` yields `bash -e`.

/// Maximum shebang line length. It exceeds the Linux limit.
pub const MAX_SHEBANG_BYTES: usize = 512;

/// Returns the interpreter and its arguments, given the first bytes of a script.
pub fn parse_shebang(start: &[u8]) -> Option<Vec<String>> {
    let start = start.strip_prefix(b"\xef\xbb\xbf").unwrap_or(start);
    let line = start
        .strip_prefix(b"#!")?
        .split(|byte| *byte == b'\n')
        .next()?;
    let line = std::str::from_utf8(line).ok()?;
    let mut words = line.split_whitespace().peekable();
    let program = words.next()?;
    if !program.ends_with("/env") {
        return Some(
            [program]
                .into_iter()
                .chain(words)
                .map(str::to_owned)
                .collect(),
        );
    }
    // Skip the options and variable assignments of `env`.
    while words
        .next_if(|word| word.starts_with('-') || word.contains('='))
        .is_some()
    {}
    let command: Vec<String> = words.map(str::to_owned).collect();
    (!command.is_empty()).then_some(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_shebang_with_and_without_env() {
        let table: [(&str, &[&str]); 7] = [
            ("#!/bin/sh\necho", &["/bin/sh"]),
            ("#! /bin/bash -e\r\necho", &["/bin/bash", "-e"]),
            ("#!/usr/bin/env python3", &["python3"]),
            ("#!/usr/bin/env -S A=1 bash -eu\n", &["bash", "-eu"]),
            ("#!/usr/bin/env\n", &[]),
            ("echo '#!/bin/sh'\n", &[]),
            ("", &[]),
        ];
        for (script, expected) in table {
            let found = parse_shebang(script.as_bytes()).unwrap_or_default();
            assert_eq!(found, expected, "{script}");
        }
    }
}
