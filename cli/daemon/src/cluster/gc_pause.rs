//! Pauses garbage collection during a backup, which needs every file that its copy of the database refers to.

use cli_client::{Client, random_hex};
use cli_output::failure::Failure;
use platform_proto::http::GcPause;
use std::time::Duration;

/// Shorter than the time that a new leader waits before it collects.
const RENEW_INTERVAL: Duration = Duration::from_secs(15);
/// The pause ends by itself this long after a backup is killed.
const PAUSE_MS: u64 = 300_000;

async fn pause(client: &Client, name: &str, duration_ms: u64) -> Result<(), Failure> {
    let pause = GcPause {
        name: name.to_owned(),
        duration_ms,
    };
    match client.put::<GcPause>("/v1/storage/gc/pause", &pause).await {
        // An older coordinator collects no garbage.
        Err(failure) if failure.body.code == "not-found" => Ok(()),
        result => result.map(drop),
    }
}

pub async fn without_gc<T>(
    client: &Client,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let name = random_hex(8)?;
    pause(client, &name, PAUSE_MS).await?;
    let (renewer, renewed) = (client.clone(), name.clone());
    let renewing = tokio::spawn(async move {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            // If the pause lapses and a listed file is deleted, the backup reports that file as missing.
            let _ = pause(&renewer, &renewed, PAUSE_MS).await;
        }
    });
    let result = work.await;
    renewing.abort();
    let _ = pause(client, &name, 0).await;
    result
}
