//! Defines the flags that every command accepts, and builds the API client from them.

use crate::client::Client;
use crate::config::{self, Endpoint};
use clap::Args;
use cli_output::failure::Failure;
use cli_output::{Colour, Printer, terminal};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

const HEADING: &str = "Global options";

/// Flags accepted by every command.
#[derive(Debug, Clone, Args)]
pub struct Global {
    /// Server URL [default: saved by `up` or `login`]
    #[arg(long, global = true, env = "PLATFORM_URL", hide_env_values = true, value_name = "URL", help_heading = HEADING)]
    pub url: Option<String>,
    /// Bearer token [default: saved by `up` or `login`]
    #[arg(long, global = true, env = "PLATFORM_TOKEN", hide_env_values = true, value_name = "TOKEN", help_heading = HEADING)]
    pub token: Option<String>,
    /// Read the token from a file, which keeps it out of the process list; `-` reads standard input or prompts
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    pub token_file: Option<PathBuf>,
    /// Print JSON: one document, or one line per event
    #[arg(long, global = true, help_heading = HEADING)]
    pub json: bool,
    /// Print only results, without notes or progress
    #[arg(long, short, global = true, help_heading = HEADING)]
    pub quiet: bool,
    /// When to use colour; `auto` also respects NO_COLOR
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto", hide_possible_values = true, help_heading = HEADING)]
    pub color: Colour,
}

/// Token from a prompt or standard input. That input cannot be read twice, so it is kept in case the CLI re-executes.
pub static TYPED_TOKEN: OnceLock<String> = OnceLock::new();

impl Global {
    /// Reads the file given by `--token-file` and stores its content in `token`.
    pub fn with_token(mut self, printer: &Printer) -> Result<Self, Failure> {
        if let Some(file) = self.token_file.take() {
            let token = terminal::read_secret_file(printer, &file, "token")?;
            if file == Path::new("-") {
                TYPED_TOKEN.get_or_init(|| token.clone());
            }
            self.token = Some(token);
        }
        self.token = self.token.or_else(|| TYPED_TOKEN.get().cloned());
        Ok(self)
    }

    /// Resolves the server URL and token.
    pub fn endpoint(&self) -> Result<Endpoint, Failure> {
        let file = config::home().and_then(|home| config::read_client_file(&home));
        // Ignore an invalid `client.json` if both the URL and the token are given.
        let file = match (self.url.is_some() && self.token.is_some(), file) {
            (_, Ok(file)) => file,
            (true, Err(_)) => None,
            (false, Err(failure)) => return Err(failure),
        };
        config::endpoint(self.url.as_deref(), self.token.as_deref(), file)
    }

    pub fn client(&self) -> Result<Client, Failure> {
        Client::new(self.endpoint()?)
    }
}
