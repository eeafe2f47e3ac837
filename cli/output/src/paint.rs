//! ANSI colours for terminal output.

use clap::ValueEnum;

/// When to use colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Colour {
    /// On a terminal, unless NO_COLOR is set.
    Auto,
    /// Always, even when piped.
    Always,
    /// Never, even on a terminal.
    Never,
}

/// Colour and width settings of an output stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Paint {
    pub on: bool,
    /// Terminal width, or `None` if the stream is not a terminal.
    pub columns: Option<u16>,
}

impl Paint {
    fn wrap(self, code: &str, text: &str) -> String {
        if self.on && !text.is_empty() {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }

    pub fn bold(self, text: &str) -> String {
        self.wrap("1", text)
    }

    pub fn dim(self, text: &str) -> String {
        self.wrap("2", text)
    }

    pub fn red(self, text: &str) -> String {
        self.wrap("31", text)
    }

    pub fn yellow(self, text: &str) -> String {
        self.wrap("33", text)
    }

    /// Colours the state name of a run, node or tracked run.
    pub fn state(self, state: &str) -> String {
        match state_colour(state) {
            Some(colour) => self.wrap(&format!("3{colour}"), state),
            None => state.to_owned(),
        }
    }
}

/// Returns the ANSI colour of a state: green for success, cyan for running, yellow for waiting, red for failure.
pub fn state_colour(state: &str) -> Option<u8> {
    match state {
        "succeeded" | "finished" | "ready" | "cached" => Some(2),
        "running" => Some(6),
        "failed" | "lost" | "fix" => Some(1),
        "held" | "queued" | "unfit" | "cordoned" | "draining" | "stopping" | "lacks" | "paused" => {
            Some(3)
        }
        _ => None,
    }
}
