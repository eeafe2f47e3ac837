//! Colours of what is printed.

use clap::ValueEnum;

/// When to use colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Colour {
    /// On a terminal, unless NO_COLOR is set.
    Auto,
    /// Also into a pipe.
    Always,
    /// Not even on a terminal.
    Never,
}

/// Colours, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Paint {
    /// Whether to colour at all.
    pub on: bool,
    /// Columns of the terminal, which tables keep within; absent where there is none.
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

    /// For what matters most.
    pub fn bold(self, text: &str) -> String {
        self.wrap("1", text)
    }

    /// For side notes.
    pub fn dim(self, text: &str) -> String {
        self.wrap("2", text)
    }

    /// For errors.
    pub fn red(self, text: &str) -> String {
        self.wrap("31", text)
    }

    /// For what wants care.
    pub fn yellow(self, text: &str) -> String {
        self.wrap("33", text)
    }

    /// A state of a run, a node or a tracked run, in its colour.
    pub fn state(self, state: &str) -> String {
        match state_colour(state) {
            Some(colour) => self.wrap(&format!("3{colour}"), state),
            None => state.to_owned(),
        }
    }
}

/// Number of the ANSI colour of a state: green is well, cyan runs, yellow waits, red has failed.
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
