//! Converts `requirements.txt` to manifest requirements that any node can install.

use cli_output::failure::Failure;

/// Returns the requirement lines without comments. Rejects references to local files.
pub fn read(text: &str) -> Result<Vec<String>, Failure> {
    let joined = text.replace("\\\r\n", " ").replace("\\\n", " ");
    let mut lines = Vec::new();
    for line in joined.lines() {
        // Strip a trailing comment only if a space precedes `#`. Otherwise `#` may start a URL fragment.
        let line = match line.find(" #") {
            Some(comment) => &line[..comment],
            None => line,
        };
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(reason) = local_reference(line) {
            return Err(Failure::usage(format!(
                "requirements.txt contains {line:?}, which {reason}"
            ))
            .allowed("packages from an index, such as scikit-learn==1.5.2")
            .hint("list the packages explicitly: pip freeze > requirements.txt"));
        }
        lines.push(line.to_owned());
    }
    Ok(lines)
}

fn local_reference(line: &str) -> Option<&'static str> {
    let option = line.split([' ', '=']).next().unwrap_or_default();
    match option {
        "-r" | "--requirement" | "-c" | "--constraint" => Some("refers to another file"),
        "-e" | "--editable" => Some("refers to a local folder"),
        _ if line.starts_with(['.', '/']) || line.contains("file:") => {
            Some("refers to a local file")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_comments_and_joins_continuation_lines() {
        let text = "# what it needs\nnumpy==1.26.4  # pinned\r\n\n--extra-index-url https://index/simple\n\
                    torch==2.4.0 \\\n    --hash=sha256:ab\ngit+https://host/x.git#egg=x\n";
        assert_eq!(
            read(text).unwrap(),
            [
                "numpy==1.26.4",
                "--extra-index-url https://index/simple",
                "torch==2.4.0      --hash=sha256:ab",
                "git+https://host/x.git#egg=x",
            ]
        );
    }

    #[test]
    fn rejects_requirements_that_refer_to_local_files() {
        for line in [
            "-r base.txt",
            "-e .",
            "./wheels/x.whl",
            "x @ file:///tmp/x.whl",
            "-c c.txt",
        ] {
            let error = read(&format!("numpy\n{line}\n")).expect_err(line);
            assert!(error.body.message.contains(line), "{error}");
        }
    }
}
