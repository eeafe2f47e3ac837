//! The one printer. Standard output carries what was asked for (tables, logs, summaries, JSON);
//! standard error carries what is said beside it (plans, progress, notes, errors). Rendering is done
//! by the pure functions of the other modules and of `cli-views`; only this file writes.

use crate::failure::{Failure, Outcome, exit};
use crate::{Colour, Paint, amounts, escapes, tables};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use platform_proto::http::{MissingRecords, ReportWithGaps};
use serde::Serialize;
use std::io::{IsTerminal, Write};

/// Owns both streams.
#[derive(Debug, Clone)]
pub struct Printer {
    /// Print JSON.
    pub json: bool,
    /// Print no notes.
    pub quiet: bool,
    /// Colours of standard output.
    pub out: Paint,
    /// Colours of standard error.
    pub err: Paint,
    /// Both streams are a terminal: progress can move.
    pub live: bool,
}

impl Printer {
    /// From the flags of every command, the terminal and NO_COLOR.
    pub fn new(json: bool, quiet: bool, colour: Colour) -> Printer {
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
            json,
            quiet,
            out: paint(out),
            err: paint(err),
            live: out && err && !json && !quiet && !dumb,
        }
    }

    /// What was asked for, as text; a newline is added where it lacks one.
    pub fn text(&self, text: &str) {
        self.bytes(text.as_bytes());
        if !text.is_empty() && !text.ends_with('\n') {
            self.bytes(b"\n");
        }
    }

    /// What was asked for, as it is.
    pub fn bytes(&self, bytes: &[u8]) {
        let mut stdout = std::io::stdout().lock();
        if let Err(error) = stdout.write_all(bytes).and_then(|()| stdout.flush()) {
            // `platform ps | head` is no error; a full disk behind `>` is.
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

    /// One document, when JSON is wanted, else `text`.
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

    /// A report from the books, with a warning where they are not whole.
    pub fn report<T: Serialize>(
        &self,
        response: &ReportWithGaps<T>,
        text: impl FnOnce(Paint) -> String,
    ) -> Result<(), Failure> {
        self.result(response, text)?;
        // JSON says it itself.
        if !self.json {
            self.warn_missing(response.missing.as_ref());
        }
        Ok(())
    }

    /// Warns that what was printed is not whole.
    pub fn warn_missing(&self, missing: Option<&MissingRecords>) {
        if let Some(missing) = missing {
            self.stderr_line(&missing_records_warning(missing, self.err));
        }
    }

    /// One JSON document.
    pub fn document<T: Serialize>(&self, value: &T) -> Result<(), Failure> {
        self.text(
            &serde_json::to_string_pretty(value)
                .map_err(|error| Failure::error(error.to_string()))?,
        );
        Ok(())
    }

    /// One line of a stream of JSON documents.
    pub fn event<T: Serialize>(&self, value: &T) -> Result<(), Failure> {
        self.text(
            &serde_json::to_string(value).map_err(|error| Failure::error(error.to_string()))?,
        );
        Ok(())
    }

    /// Something said beside the result.
    pub fn note(&self, text: &str) {
        if !self.quiet && !self.json {
            self.stderr_line(text);
        }
    }

    /// An error, always said.
    pub fn failure(&self, failure: &Failure) {
        if self.json {
            let body = serde_json::to_string(&failure.body)
                .unwrap_or_else(|_| failure.body.message.clone());
            self.stderr_line(&body);
        } else {
            self.stderr_line(&failure_text(failure, self.err));
        }
    }

    /// Something said on standard error whatever the flags.
    pub fn stderr_line(&self, text: &str) {
        // Nobody is left to tell when standard error is gone.
        let _ = writeln!(std::io::stderr().lock(), "{}", text.trim_end_matches('\n'));
    }

    /// What belongs beside the result, as it is.
    pub fn stderr_bytes(&self, bytes: &[u8]) {
        let _ = std::io::stderr().lock().write_all(bytes);
    }

    /// A question that wants yes. Refused where nobody can answer.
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

    /// A bar of bytes; hidden where nothing can move.
    pub fn byte_bar(&self, total_bytes: u64, label: &str) -> ProgressBar {
        let bar = self.bar(
            total_bytes,
            "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}",
        );
        bar.set_message(label.to_owned());
        bar
    }

    /// A bar of `total`, in a template of indicatif; hidden where nothing can move.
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

/// `error: …`, `  allowed: …`, `  hint: …`.
pub fn failure_text(failure: &Failure, paint: Paint) -> String {
    let mut text = format!("{} {}", paint.red("error:"), failure.body.message);
    if let Some(allowed) = &failure.body.allowed {
        text.push_str(&format!("\n  {} {allowed}", paint.bold("allowed:")));
    }
    if let Some(hint) = &failure.body.hint {
        text.push_str(&format!("\n  {} {hint}", paint.bold("hint:")));
    }
    // Words that came from a server or a file must not steer the terminal.
    let mut strip = escapes::EscapeFilter::new(paint.on);
    String::from_utf8_lossy(&strip.push(text.as_bytes())).into_owned()
}

/// `warning: …`, `  hint: …`.
fn missing_records_warning(missing: &MissingRecords, paint: Paint) -> String {
    let since = match missing.since_us {
        0 => "the beginning".to_owned(),
        since_us => amounts::utc(since_us),
    };
    let hint = if missing.other_coordinators {
        "the coordinators that were leader at the time have the records. Start all coordinators with the \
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
    fn a_report_that_is_not_whole_says_what_is_missing_and_who_has_it() {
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
