//! Connects a user to a live run, to execute a program there or to reach one of its ports. Request and response are
//! streams of [`platform_proto::frames`] at the same time.

use super::handlers::visible;
use crate::server::auth::{TellsOfTokensEnd, until_token_ends};
use crate::server::params::run_id;
use crate::server::streaming::{Lines, Octets};
use crate::server::{ApiError, App, Call, Identity};
use axum::Extension;
use axum::body::{Body, BodyDataStream};
use axum::extract::Path;
use axum::http::header;
use coordinator_core::commands::{self, Command};
use coordinator_services::agents::exec::Visit;
use coordinator_services::credentials::secrets;
use futures::StreamExt;
use platform_proto::agent::inward::Part;
use platform_proto::agent::outward::Part as Answer;
use platform_proto::agent::{Inward, Outward, VisitRequest};
use platform_proto::frames::{Messages, encode};
use platform_spec::{MemberKey, Role, RunId};
use std::time::Duration;

const IN_FLIGHT: usize = 16;
/// Longest wait for the first message, which says what to do. Clients send it with the request's head.
const ASKED_WITHIN: Duration = Duration::from_secs(10);
/// For clients that still send after the end, and read the rest slowly.
const DRAINED_WITHIN: Duration = Duration::from_secs(60);
/// Longest command in an audit entry.
const LONGEST_PURPOSE: usize = 500;

/// POST /v1/runs/{run}/enter.
pub async fn enter(
    Call { app, identity }: Call,
    Path(run): Path<String>,
    body: Body,
) -> Result<Octets, ApiError> {
    identity.require(Role::Member)?;
    let id = run_id(&run)?;
    app.driver.read(|state| {
        let run = visible(state, &identity, id)?;
        identity.require_own(state, &run.into())
    })?;
    let mut sent = Messages::of(body.into_data_stream());
    let asked = tokio::time::timeout(ASKED_WITHIN, sent.next::<VisitRequest>()).await;
    let Ok(Ok(Some(mut request))) = asked else {
        return Err(ApiError::invalid("the body does not say what is wanted")
            .allowed("a VisitRequest behind its length, as `platform exec` sends it"));
    };
    let member = request.key.map_or(0, |key| key.member);
    let purpose = purpose(&request)?;
    if request.command.is_empty() {
        tell(&app, &identity, id, member, purpose).await?;
    } else {
        write_down(&app, &identity, id, member, purpose).await?;
    }
    let located = app.driver.read(|state| {
        let attempt = state.runs().get(&id)?.last_attempt()?;
        let key = MemberKey {
            run: id,
            attempt: attempt.number,
            member,
        };
        let node = attempt.members.get(member as usize)?.node.clone();
        Some((key, node))
    });
    let (key, node) = located.ok_or_else(|| ApiError::not_found(format!("{id} is gone")))?;
    request.request = secrets::number()?;
    let led_in = app.visits.lead_in(&app.hub, &node, key, request).await;
    let visit = led_in.ok_or_else(|| {
        ApiError::unavailable(format!("node {node} does not answer")).hint(format!(
            "see what is wrong with: platform nodes show {node}"
        ))
    })?;
    let body = Lines::body(IN_FLIGHT, move |lines| async move {
        let carried = tokio::select! {
            carried = carry(&mut sent, visit, &lines) => carried,
            () = until_token_ends(app, identity) => {
                let refusal = Outward {
                    part: Some(Answer::Refusal("your token holds no more".to_owned())),
                    ..Outward::default()
                };
                lines.send(encode(&refusal)).await;
                Ok(())
            }
        };
        tokio::spawn(drain(sent.into_body()));
        carried
    });
    let headers = [(header::CACHE_CONTROL, "no-store")];
    Ok(Octets::new((Extension(TellsOfTokensEnd), headers, body)))
}

/// Records in the audit log that somebody reads the output or reaches a port. Repeated requests within a few minutes
/// are recorded once.
pub(crate) async fn tell(
    app: &App,
    identity: &Identity,
    run: RunId,
    member: u32,
    purpose: String,
) -> Result<(), ApiError> {
    let what = format!("{} {run} {member} {purpose}", identity.actor());
    if !app.visits.is_reached(&what) {
        write_down(app, identity, run, member, purpose).await?;
        app.visits.reached(what);
    }
    Ok(())
}

async fn write_down(
    app: &App,
    identity: &Identity,
    run: RunId,
    member: u32,
    purpose: String,
) -> Result<(), ApiError> {
    let command = Command::Enter(commands::Enter {
        run,
        member,
        purpose,
    });
    app.propose(identity, None, command).await.map(drop)
}

/// What the user wants, for the audit log.
fn purpose(request: &VisitRequest) -> Result<String, ApiError> {
    if !request.command.is_empty() {
        let mut command = request.command.join(" ");
        if command.len() > LONGEST_PURPOSE {
            command.truncate(command.floor_char_boundary(LONGEST_PURPOSE));
            command.push('…');
        }
        return Ok(command);
    }
    match u16::try_from(request.port) {
        Ok(port) if port > 0 => Ok(format!("port {port}")),
        _ => Err(
            ApiError::invalid(format!("there is no port {}", request.port))
                .allowed("a command, or a port from 1 to 65535"),
        ),
    }
}

/// Passes messages on until the program ends or the client disconnects.
async fn carry(
    sent: &mut Messages<BodyDataStream>,
    visit: Visit,
    lines: &Lines,
) -> Result<(), ApiError> {
    let Visit {
        mut outward,
        inward,
    } = visit;
    let reading = async {
        loop {
            let message = match sent.next::<Inward>().await {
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
        // The client sends nothing more, but still waits for the output.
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

/// Reads what the client still sends after the end. Closing a connection with unread data would discard what the client
/// has not read yet.
async fn drain(mut rest: BodyDataStream) {
    let drained = async { while let Some(Ok(_)) = rest.next().await {} };
    let _ = tokio::time::timeout(DRAINED_WITHIN, drained).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_tells_the_command_or_the_port() {
        let request = |command: &[&str], port| VisitRequest {
            command: command.iter().map(|&word| word.to_owned()).collect(),
            port,
            ..VisitRequest::default()
        };
        assert_eq!(purpose(&request(&["ls", "-l"], 0)).unwrap(), "ls -l");
        assert_eq!(purpose(&request(&[], 8888)).unwrap(), "port 8888");
        assert!(purpose(&request(&[], 0)).is_err());
        assert!(purpose(&request(&[], 65_536)).is_err());
        let long = purpose(&request(&[&"ä".repeat(1000)], 0)).unwrap();
        assert!(long.len() < 510 && long.ends_with('…'));
    }
}
