//! Writes all CLI output. Results (tables, logs, summaries, JSON) go to standard output; plans, progress, notes and
//! errors go to standard error. The other modules and `cli-views` only format text.

use crate::failure::{Failure, Outcome, exit};
use crate::{Colour, Paint, amounts, escapes, os, tables};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use platform_proto::http::{MissingRecords, ReportWithGaps};
use serde::Serialize;
use std::io::{IsTerminal, Write};

/// Writer for standard output and standard error.
#[derive(Debug, Clone)]
pub struct Printer {
    pub json: bool,
    pub quiet: bool,
    /// Styling for standard output.
    pub out: Paint,
    /// Styling for standard error.
    pub err: Paint,
    /// Whether to animate progress, which requires both streams to be terminals.
    pub live: bool,
    /// What a suggested command needs to act in the same tenant: ` --tenant NAME`, or nothing.
    pub tenant_flag: String,
}

impl Printer {
    /// Creates a printer from the global flags, terminal detection and `NO_COLOR`.
    pub fn new(json: bool, quiet: bool, colour: Colour) -> Printer {
        os::enable_escapes();
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let paint = |terminal: bool| Paint {
            columns: terminal.then(tables::terminal_columns).flatten(),
            on: match colour {
                Colour::Always => true,
                Colour::Never => false,
                Colour::Auto => terminal && !no_color,
            },
        };
        let (out, err) = (
            std::io::stdout().is_terminal(),
            std::io::stderr().is_terminal(),
        );
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Printer {
            tenant_flag: String::new(),
            json,
            quiet,
            out: paint(out),
            err: paint(err),
            live: out && err && !json && !quiet && !dumb,
        }
    }

    /// Writes text to standard output, adding a trailing newline if it is missing.
    pub fn text(&self, text: &str) {
        self.bytes(text.as_bytes());
        if !text.is_empty() && !text.ends_with('\n') {
            self.bytes(b"\n");
        }
    }

    /// Writes raw bytes to standard output. Exits the process if the write fails.
    pub fn bytes(&self, bytes: &[u8]) {
        let mut stdout = std::io::stdout().lock();
        let bytes = os::for_stdout(bytes);
        if let Err(error) = stdout.write_all(&bytes).and_then(|()| stdout.flush()) {
            // Exit successfully on a broken pipe (`platform ps | head`), but fail on errors such as a full disk.
            let code = if error.kind() == std::io::ErrorKind::BrokenPipe {
                exit::DONE
            } else {
                exit::ERROR
            };
            if code != exit::DONE {
                self.failure(&Failure::error(format!(
                    "failed to write to standard output: {error}"
                )));
            }
            std::process::exit(i32::from(code));
        }
    }

    /// Prints `value` in JSON mode, and the output of `text` otherwise.
    pub fn result<T: Serialize>(
        &self,
        value: &T,
        text: impl FnOnce(Paint) -> String,
    ) -> Result<(), Failure> {
        if self.json {
            self.document(value)
        } else {
            self.text(&text(self.out));
            Ok(())
        }
    }

    /// Prints the final [`Self::result`] of a command, and returns success.
    pub fn finish<T: Serialize>(&self, value: &T, text: impl FnOnce(Paint) -> String) -> Outcome {
        self.result(value, text).map(|()| exit::DONE)
    }

    /// Prints an accounting report, with a warning if the server lacks some of the records that it should cover.
    pub fn report<T: Serialize>(
        &self,
        response: &ReportWithGaps<T>,
        text: impl FnOnce(Paint) -> String,
    ) -> Result<(), Failure> {
        self.result(response, text)?;
        // JSON output needs no warning, because it includes the `missing` field.
        if !self.json {
            self.warn_missing(response.missing.as_ref());
        }
        Ok(())
    }

    /// Warns that a report is incomplete, if records are missing.
    pub fn warn_missing(&self, missing: Option<&MissingRecords>) {
        if let Some(missing) = missing {
            self.stderr_line(&missing_records_warning(missing, self.err));
        }
    }

    pub fn document<T: Serialize>(&self, value: &T) -> Result<(), Failure> {
        self.text(
            &serde_json::to_string_pretty(value)
                .map_err(|error| Failure::error(error.to_string()))?,
        );
        Ok(())
    }

    /// Prints one line of a JSON Lines stream.
    pub fn event<T: Serialize>(&self, value: &T) -> Result<(), Failure> {
        self.text(
            &serde_json::to_string(value).map_err(|error| Failure::error(error.to_string()))?,
        );
        Ok(())
    }

    /// Prints a note to standard error, except in quiet or JSON mode.
    pub fn note(&self, text: &str) {
        if !self.quiet && !self.json {
            self.stderr_line(text);
        }
    }

    /// Prints an error to standard error, even in quiet mode.
    pub fn failure(&self, failure: &Failure) {
        if self.json {
            let body = serde_json::to_string(&failure.body)
                .unwrap_or_else(|_| failure.body.message.clone());
            self.stderr_line(&body);
        } else {
            self.stderr_line(&failure_text(failure, self.err));
        }
    }

    /// Prints a line to standard error, regardless of the output flags.
    pub fn stderr_line(&self, text: &str) {
        // Ignore a failed write to standard error, because there is nowhere to report it.
        let _ = writeln!(std::io::stderr().lock(), "{}", text.trim_end_matches('\n'));
    }

    /// Writes raw bytes to standard error.
    pub fn stderr_bytes(&self, bytes: &[u8]) {
        let _ = std::io::stderr().lock().write_all(bytes);
    }

    /// Prompts for confirmation. Fails if the user declines or there is no terminal.
    pub fn confirm(&self, question: &str) -> Result<(), Failure> {
        if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
            return Err(
                Failure::usage(format!("{question} (cannot prompt without a terminal)"))
                    .hint("pass --yes"),
            );
        }
        let _ = write!(std::io::stderr().lock(), "{question} [y/N] ");
        let mut answer = String::new();
        let read = std::io::stdin().read_line(&mut answer);
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" if read.is_ok() => Ok(()),
            _ => Err(Failure::error("not confirmed, nothing was changed")),
        }
    }

    /// Creates a progress bar that counts bytes. Hidden unless output is interactive.
    pub fn byte_bar(&self, total_bytes: u64, label: &str) -> ProgressBar {
        let bar = self.bar(
            total_bytes,
            "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}",
        );
        bar.set_message(label.to_owned());
        bar
    }

    /// Creates a progress bar from an indicatif template. Hidden unless output is interactive.
    pub fn bar(&self, total: u64, template: &str) -> ProgressBar {
        let target = if self.live {
            ProgressDrawTarget::stderr_with_hz(10)
        } else {
            ProgressDrawTarget::hidden()
        };
        let bar = ProgressBar::with_draw_target(Some(total), target);
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("━╸ "));
        }
        bar
    }
}

/// Formats a failure as `error:`, `allowed:` and `hint:` lines.
pub fn failure_text(failure: &Failure, paint: Paint) -> String {
    let mut text = format!("{} {}", paint.red("error:"), failure.body.message);
    if let Some(allowed) = &failure.body.allowed {
        text.push_str(&format!("\n  {} {allowed}", paint.bold("allowed:")));
    }
    if let Some(hint) = &failure.body.hint {
        text.push_str(&format!("\n  {} {hint}", paint.bold("hint:")));
    }
    // Filter terminal escape sequences, because the text may come from a server or a file.
    let mut strip = escapes::EscapeFilter::new(paint.on);
    String::from_utf8_lossy(&strip.push(text.as_bytes())).into_owned()
}

fn missing_records_warning(missing: &MissingRecords, paint: Paint) -> String {
    let since = match missing.since_us {
        0 => "the beginning".to_owned(),
        since_us => amounts::utc(since_us),
    };
    let hint = if missing.other_coordinators {
        "the missing records are in the databases of previous leaders. Start all coordinators with the \
         same --database: see \"Three coordinators\" in docs/install.md"
    } else {
        "the records were written to another database or were lost: see \"Restore\" in docs/maintain.md"
    };
    format!(
        "{} this report is incomplete: the database lacks {} records from {since} to {}, and the tracking \
         data for that period\n  {} {hint}",
        paint.yellow("warning:"),
        missing.records,
        amounts::utc(missing.until_us),
        paint.bold("hint:"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_report_warns_about_missing_records() {
        let missing = MissingRecords {
            records: 83,
            since_us: 0,
            until_us: 1_795_428_000_000_000,
            other_coordinators: true,
        };
        insta::assert_snapshot!(missing_records_warning(&missing, Paint::default()));
        let lost = MissingRecords {
            since_us: 1_795_000_000_000_000,
            other_coordinators: false,
            ..missing
        };
        insta::assert_snapshot!(missing_records_warning(&lost, Paint::default()));
    }

    #[test]
    fn error_includes_allowed_values_and_hint() {
        let failure = Failure::usage("tag team is missing")
            .allowed("nlp, vision")
            .hint("--tag team=nlp");
        insta::assert_snapshot!(failure_text(&failure, Paint::default()), @r"
        error: tag team is missing
          allowed: nlp, vision
          hint: --tag team=nlp
        ");
    }

    #[test]
    fn error_text_strips_escape_sequences() {
        let failure = Failure::error("bad\x1b]0;title\x07 \x1b[2Jname");
        assert_eq!(failure_text(&failure, Paint::default()), "error: bad name");
    }
}
