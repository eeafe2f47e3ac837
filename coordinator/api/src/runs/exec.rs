//! Exec and port forwarding into a live run, over a bidirectional stream of [`platform_proto::frames`].

use super::handlers::visible_run;
use crate::server::auth::{HandlesTokenExpiry, token_invalidated};
use crate::server::params::run_id;
use crate::server::streaming::{BodySender, OctetStream};
use crate::server::{ApiError, App, Call, Identity};
use axum::Extension;
use axum::body::{Body, BodyDataStream};
use axum::extract::Path;
use axum::http::header;
use coordinator_core::commands::{self, Command};
use coordinator_services::agents::exec::ExecStreams;
use coordinator_services::credentials::secrets;
use futures::StreamExt;
use platform_proto::agent::inward::Part;
use platform_proto::agent::outward::Part as Answer;
use platform_proto::agent::{ExecRequest, Inward, Outward};
use platform_proto::frames::{MessageReader, encode};
use platform_spec::{RankKey, Role, RunId};
use std::time::Duration;

const MAX_BUFFERED_FRAMES: usize = 16;
/// Timeout for the initial request frame, which clients send together with the HTTP headers.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to keep reading and discarding input after a session ends, so that a slow client receives all output.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum command length in an audit entry.
const MAX_PURPOSE_BYTES: usize = 500;

/// POST /v1/runs/{run}/enter. Executes a program inside a live run, or connects to one of the run's ports.
pub async fn exec(
    Call { app, identity }: Call,
    Path(run): Path<String>,
    body: Body,
) -> Result<OctetStream, ApiError> {
    identity.require(Role::Member)?;
    let id = run_id(&run)?;
    let run = app
        .archive()
        .read_run(id, |state| visible_run(state, &identity, id).cloned())
        .await??;
    if run.spec.launch.workspace.is_some() && !identity.owns(&run.user, run.submitter_tenant()) {
        return Err(
            ApiError::forbidden(format!("{id} is a workspace of {}", run.user))
                .allowed("only its owner"),
        );
    }
    app.driver
        .read(|state| identity.require_owner(state, &(&run).into()))?;
    app.check_run_within_token_limits(&identity, id)?;
    let mut incoming = MessageReader::new(body.into_data_stream());
    let first_frame =
        tokio::time::timeout(FIRST_FRAME_TIMEOUT, incoming.next::<ExecRequest>()).await;
    let Ok(Ok(Some(mut request))) = first_frame else {
        return Err(
            ApiError::invalid("the body does not start with an exec request")
                .allowed("a length-prefixed ExecRequest, as sent by `platform exec`"),
        );
    };
    let rank = request.key.map_or(0, |key| key.member);
    let purpose = purpose(&request)?;
    if request.command.is_empty() {
        audit_access_once(&app, &identity, id, rank, purpose).await?;
    } else {
        audit_access(&app, &identity, id, rank, purpose).await?;
    }
    let located = app.driver.read(|state| {
        let attempt = state.runs().get(&id)?.last_attempt()?;
        let key = RankKey {
            run: id,
            attempt: attempt.number,
            member: rank,
        };
        let node = attempt.members.get(rank as usize)?.node.clone();
        Some((key, node))
    });
    let (key, node) = located.ok_or_else(|| ApiError::not_found(format!("{id} not found")))?;
    request.request = secrets::random_u64()?;
    let opened = app
        .exec_sessions
        .open(&app.agent_sessions, &node, key, request)
        .await;
    let session = opened.ok_or_else(|| {
        ApiError::unavailable(format!("node {node} is not responding"))
            .hint(format!("check the node with: platform nodes show {node}"))
    })?;
    let body = BodySender::body(MAX_BUFFERED_FRAMES, move |lines| async move {
        let result = tokio::select! {
            result = relay(&mut incoming, session, &lines) => result,
            () = token_invalidated(app, identity) => {
                let rejection = Outward {
                    part: Some(Answer::Refusal("your token has expired or was revoked".to_owned())),
                    ..Outward::default()
                };
                lines.send(encode(&rejection)).await;
                Ok(())
            }
        };
        tokio::spawn(drain(incoming.into_body()));
        result
    });
    let headers = [(header::CACHE_CONTROL, "no-store")];
    Ok(OctetStream::new((
        Extension(HandlesTokenExpiry),
        headers,
        body,
    )))
}

/// Audits access to a run's log or port. Repeated requests within a few minutes are recorded once.
pub(crate) async fn audit_access_once(
    app: &App,
    identity: &Identity,
    run: RunId,
    rank: u32,
    purpose: String,
) -> Result<(), ApiError> {
    let dedup_key = format!("{} {run} {rank} {purpose}", identity.actor());
    if !app.exec_sessions.was_recently_audited(&dedup_key) {
        audit_access(app, identity, run, rank, purpose).await?;
        app.exec_sessions.mark_audited(dedup_key);
    }
    Ok(())
}

async fn audit_access(
    app: &App,
    identity: &Identity,
    run: RunId,
    rank: u32,
    purpose: String,
) -> Result<(), ApiError> {
    let command = Command::Enter(commands::Enter {
        run,
        member: rank,
        purpose,
    });
    app.propose(identity, None, command).await.map(drop)
}

/// Describes the command or port for the audit log.
fn purpose(request: &ExecRequest) -> Result<String, ApiError> {
    if !request.command.is_empty() {
        let mut command = request.command.join(" ");
        if command.len() > MAX_PURPOSE_BYTES {
            command.truncate(command.floor_char_boundary(MAX_PURPOSE_BYTES));
            command.push('…');
        }
        return Ok(command);
    }
    match u16::try_from(request.port) {
        Ok(port) if port > 0 => Ok(format!("port {port}")),
        _ => Err(ApiError::invalid(format!("invalid port {}", request.port))
            .allowed("a command, or a port from 1 to 65535")),
    }
}

/// Relays messages in both directions until the program exits or the client disconnects.
async fn relay(
    incoming: &mut MessageReader<BodyDataStream>,
    session: ExecStreams,
    lines: &BodySender,
) -> Result<(), ApiError> {
    let ExecStreams {
        mut outward,
        inward,
    } = session;
    let reading = async {
        loop {
            let message = match incoming.next::<Inward>().await {
                Ok(Some(message)) => message,
                Ok(None) => break,
                Err(_) => return,
            };
            if inward.send(Ok(message)).await.is_err() {
                break;
            }
        }
        let end = Inward {
            part: Some(Part::End(true)),
        };
        let _ = inward.send(Ok(end)).await;
        // Keep the session open: the client has closed its input but is still reading the output.
        std::future::pending().await
    };
    let writing = async {
        loop {
            match outward.message().await {
                Ok(Some(message)) => {
                    if !lines.send(encode(&message)).await {
                        return Ok(());
                    }
                }
                Ok(None) => return Ok(()),
                Err(status) => return Err(ApiError::unavailable(status.message())),
            }
        }
    };
    tokio::select! {
        () = reading => Ok(()),
        () = lines.closed() => Ok(()),
        written = writing => written,
    }
}

/// Discards remaining input. Closing with unread data would reset the connection and lose buffered output.
async fn drain(mut rest: BodyDataStream) {
    let drained = async { while let Some(Ok(_)) = rest.next().await {} };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_description_includes_command_or_port() {
        let request = |command: &[&str], port| ExecRequest {
            command: command.iter().map(|&word| word.to_owned()).collect(),
            port,
            ..ExecRequest::default()
        };
        assert_eq!(purpose(&request(&["ls", "-l"], 0)).unwrap(), "ls -l");
        assert_eq!(purpose(&request(&[], 8888)).unwrap(), "port 8888");
        assert!(purpose(&request(&[], 0)).is_err());
        assert!(purpose(&request(&[], 65_536)).is_err());
        let long = purpose(&request(&[&"ä".repeat(1000)], 0)).unwrap();
        assert!(long.len() < 510 && long.ends_with('…'));
    }
}
