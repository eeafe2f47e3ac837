//! The sample data inside a data folder. While the subfolder `sample` exists, `platform up` serves that instead.
//!
//! It is generated under another name and then renamed, so it is either complete or absent, and the platform's own data
//! is never changed.

use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::{Failure, on_path};
use coordinator::ADMIN_TOKEN_FILE;
use coordinator_api::cluster::demo::require_empty;
use coordinator_api::server::{ApiError, App};
use platform_portable::beneath::remove_folder;
use platform_proto::http::{DeploymentList, NodeList, SessionCode, Whoami};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const MARKER_FILE: &str = "made-by-platform-demo";
/// Maximum wait for a platform to restart with its sample data.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

pub fn folder(data: &Path) -> PathBuf {
    data.join("sample")
}

/// Checks more than the folder's name, so that a user's own folder `sample` is neither served nor deleted.
pub fn exists(data: &Path) -> bool {
    folder(data).join(MARKER_FILE).is_file()
}

/// Returns the folder that `platform up --data DATA` serves.
pub fn served_folder(data: &Path) -> PathBuf {
    match exists(data) {
        true => folder(data),
        false => data.to_owned(),
    }
}

fn partial_folder(data: &Path) -> PathBuf {
    data.join("sample.partial")
}

/// Deletes what an interrupted generation or removal has left.
pub fn discard_partial(data: &Path) -> Result<(), Failure> {
    let partial = partial_folder(data);
    if partial.exists() {
        remove_folder(&partial).map_err(on_path("delete", &partial))?;
    }
    Ok(())
}

pub fn remove(data: &Path) -> Result<(), Failure> {
    discard_partial(data)?;
    std::fs::rename(folder(data), partial_folder(data)).map_err(on_path("change", data))?;
    discard_partial(data)
}

/// Generates sample data for [`publish`]. The users who are logged in to the platform that it `replaces` stay logged in.
pub async fn generate(data: &Path, replaces: Option<&App>) -> Result<(), Failure> {
    discard_partial(data)?;
    let target = partial_folder(data).join("coordinator");
    let tokens = replaces.map_or_else(Vec::new, |app| {
        app.driver.read(|state| {
            let tokens = state.tokens().clone().into_iter();
            tokens
                .filter(|(_, token)| token.role.is_user_role() && token.is_active(state.time_us()))
                .collect()
        })
    });
    coordinator_demo::generate(&target, tokens)
        .await
        .map_err(|error| Failure::error(format!("failed to generate the sample data: {error}")))?;
    if replaces.is_some() {
        let token = data.join("coordinator").join(ADMIN_TOKEN_FILE);
        std::fs::copy(&token, target.join(ADMIN_TOKEN_FILE)).map_err(on_path("copy", &token))?;
    }
    Ok(())
}

pub fn publish(data: &Path) -> Result<(), Failure> {
    std::fs::write(partial_folder(data).join(MARKER_FILE), "")
        .and_then(|()| std::fs::rename(partial_folder(data), folder(data)))
        .map_err(on_path("change", data))
}

/// Accepts requests for sample data from now on. The future handles them, and completes when one has succeeded.
pub fn host(app: App, data: PathBuf) -> impl Future<Output = ()> {
    let (sender, mut requests) = mpsc::channel(1);
    app.demo_host.get_or_init(|| sender);
    async move {
        while let Some(reply) = requests.recv().await {
            let result = fill(&app, &data, || reply.is_closed()).await;
            let is_filled = result.is_ok();
            let _ = reply.send(result);
            if is_filled {
                return;
            }
            // The next request or start tries again.
            let _ = discard_partial(&data);
        }
    }
}

async fn fill(app: &App, data: &Path, is_abandoned: impl Fn() -> bool) -> Result<(), ApiError> {
    let internal = |failure: Failure| ApiError::internal(failure.body.message);
    generate(data, Some(app)).await.map_err(internal)?;
    // Somebody may have started to use the platform meanwhile.
    require_empty(app).await?;
    if is_abandoned() {
        return Err(ApiError::unavailable("the request was cancelled"));
    }
    publish(data).map_err(internal)
}

/// Waits until a platform that was asked for sample data is back, with its own node and its gateway.
pub async fn wait_until_ready(client: &Client) -> Result<(), Failure> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while !is_ready(client).await.unwrap_or(false) {
        if Instant::now() > deadline {
            return Err(Failure::unavailable(
                "the sample data is stored, but the platform has not restarted",
            )
            .hint("see the output of `platform up`, or start it again"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn is_ready(client: &Client) -> Result<bool, Failure> {
    let whoami: Whoami = client.get("/v1/whoami").await?;
    let nodes: NodeList = client.get("/v1/nodes").await?;
    let served: DeploymentList = client.get("/v1/deployments").await?;
    Ok(whoami.sample_data
        && nodes.nodes.len() > coordinator_demo::NODES
        && served
            .deployments
            .iter()
            .any(|deployment| deployment.url.is_some()))
}

/// Says that the platform shows sample data, with a link that signs in to the console. `fields` are further JSON
/// output, and `advice` further text.
pub async fn announce(
    printer: &Printer,
    client: &Client,
    mut fields: Value,
    advice: &str,
) -> Result<(), Failure> {
    let code: SessionCode = client.post("/v1/session/codes", &json!({})).await?;
    let (url, seconds) = (client.url(), code.ttl_ms / 1000);
    let link = format!("{url}/#code={}", code.code);
    if printer.json {
        (fields["url"], fields["sign_in"], fields["sample_data"]) =
            (url.into(), link.into(), true.into());
        return printer.event(&fields);
    }
    printer.text(&format!(
        "{} at {url}, with sample data: its company, runs and costs are invented\n  \
         sign in  {link}\n           valid once, for {seconds} s; `platform open` gives a new link\n\
         {advice}to delete the sample data, stop the platform and run: platform demo --remove\n",
        printer.out.bold("the platform is up")
    ));
    Ok(())
}
