//! `platform storage migrate --database`.

use cli_client::Client;
use cli_output::failure::Failure;
use cli_output::tables::table;
use cli_output::terminal::read_secret;
use cli_output::{Paint, Printer};
use platform_spec::database_move::{DatabaseMove, DatabaseMoveRequest, MovePhase};
use std::time::Duration;

const ROUTE: &str = "/v1/storage/database-move";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESUME_HINT: &str = "nothing is lost; run the same command again to resume";

/// Starts the move and follows it. The coordinator continues if this command is interrupted.
pub(super) async fn migrate_database(
    client: &Client,
    printer: &Printer,
    url: &str,
    dry_run: bool,
) -> Result<DatabaseMove, Failure> {
    let url = match url {
        "-" => read_secret(printer, "database URL")?.trim().to_owned(),
        url => url.to_owned(),
    };
    let mut status: DatabaseMove = client
        .post(ROUTE, &DatabaseMoveRequest { url, dry_run })
        .await?;
    let rows = status.tables.iter().map(|counts| counts.source_rows).sum();
    let bar = printer.bar(rows, "{wide_bar} {human_pos}/{human_len} rows");
    let mut announced = None;
    while status.phase.is_running() {
        if announced.replace(status.phase) != Some(status.phase) {
            let note = match status.phase {
                MovePhase::Copying => format!("copying {rows} rows to {}", status.target),
                _ => "comparing both databases; writes wait until this is done".to_owned(),
            };
            bar.suspend(|| printer.note(&note));
        }
        bar.set_position(status.rows_done);
        tokio::time::sleep(POLL_INTERVAL).await;
        status = client
            .get(ROUTE)
            .await
            .map_err(|failure| failure.hint(RESUME_HINT))?;
    }
    bar.finish_and_clear();
    if !dry_run && status.phase != MovePhase::Done {
        let cause = status
            .error
            .as_deref()
            .unwrap_or("the coordinator restarted");
        return Err(Failure::error(format!("the move was interrupted: {cause}")).hint(RESUME_HINT));
    }
    if !printer.json {
        printer.result(&status, |paint| text(&status, paint))?;
    }
    Ok(status)
}

fn text(status: &DatabaseMove, paint: Paint) -> String {
    let target = &status.target;
    if status.tables.is_empty() {
        return format!("the platform already uses {target}\n");
    }
    let rows = status.tables.iter().map(|counts| {
        vec![
            counts.table.clone(),
            counts.source_rows.to_string(),
            counts.target_rows.to_string(),
        ]
    });
    let counts = table(&["TABLE", "SQLITE", "POSTGRESQL"], rows.collect(), paint);
    let counts = counts.trim_end();
    match status.phase {
        MovePhase::Done => format!(
            "{counts}\nall counts match; the platform now uses {target}, also after a restart\n\
             after the next backup, delete tracking/tracking.sqlite* in the coordinator's data folder\n"
        ),
        _ => format!("{counts}\nwould move these rows to {target}; nothing was changed\n"),
    }
}
