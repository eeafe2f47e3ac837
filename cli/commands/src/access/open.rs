//! `platform open`: the console in the browser, logged in.

use clap::Args;
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use platform_proto::http::SessionCode;
use serde_json::json;
use std::process::{Command, Stdio};

/// `platform open`.
#[derive(Debug, Args)]
pub struct Open {
    /// Page to begin with: a run, for example
    #[arg(value_name = "RUN", value_parser = cli_client::parse::run_id)]
    run: Option<String>,
    /// Only print the link
    #[arg(long)]
    print: bool,
}

/// Opens it.
pub async fn run(client: &Client, printer: &Printer, args: Open) -> Outcome {
    let code: SessionCode = client.post("/v1/session/codes", &json!({})).await?;
    let page = args
        .run
        .map(|run| format!("&page=/runs/{run}"))
        .unwrap_or_default();
    let url = format!(
        "{}/#code={}{page}",
        client.url().split(',').next().unwrap_or_default(),
        code.code
    );
    let is_opened = !args.print && open_in_browser(&url);
    printer.result(&json!({ "url": url, "ttl_ms": code.ttl_ms }), |_| {
        format!("{url}\n")
    })?;
    let seconds = code.ttl_ms / 1000;
    printer.note(&match is_opened {
        true => "opened in the browser".to_owned(),
        false => format!("open this one-time login link in a browser within {seconds} s"),
    });
    Ok(exit::DONE)
}

/// Opens a link in this machine's browser, and says whether there is one.
pub fn open_in_browser(url: &str) -> bool {
    opener().is_some_and(|program| {
        let mut command = Command::new(program);
        command
            .arg(url)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.spawn().is_ok()
    })
}

/// What opens a link here, where there is a screen.
pub fn opener() -> Option<&'static str> {
    let has = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if cfg!(target_os = "macos") {
        Some("open")
    } else {
        (has("DISPLAY") || has("WAYLAND_DISPLAY")).then_some("xdg-open")
    }
}
