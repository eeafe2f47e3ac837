//! `platform alerts`: lists outages, drift and accuracy drops in production, and schedules that have paused themselves.

use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::Outcome;
use cli_output::tables::plain;
use platform_proto::http::AlertList;

/// Maximum number of alerts printed below another command's output.
const MAX_INLINE_ALERTS: usize = 3;

pub async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: AlertList = client.get("/v1/alerts").await?;
    printer.finish(&list, |paint| cli_views::alerts(&list.alerts, paint))
}

/// Prints active alerts after another command's output. Ignores errors: older coordinators lack the endpoint.
pub async fn print_summary(client: &Client, printer: &Printer) {
    if printer.json {
        return;
    }
    let Ok(AlertList { alerts }) = client.get("/v1/alerts").await else {
        return;
    };
    for alert in alerts.iter().take(MAX_INLINE_ALERTS) {
        let prefix = printer.err.yellow("alert:");
        printer.note(&format!(
            "{prefix} {}; {}",
            plain(&alert.message),
            alert.hint
        ));
    }
    if alerts.len() > MAX_INLINE_ALERTS {
        printer.note(&format!(
            "list all {} alerts: platform alerts",
            alerts.len()
        ));
    }
}
