//! A program that somebody starts in a live container, by the engine's exec: it is held as the container is.

use crate::daemon::client::Engine;
use crate::daemon::errors::ENGINE;
use agent_host::crash_points::around;
use agent_runtime::exec::{MARK, Program, Size, Visit, output, pieces, unbroken};
use bollard::Docker;
use bollard::container::LogOutput;
use bollard::exec::{CreateExecOptions, ResizeExecOptions, StartExecOptions, StartExecResults};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use platform_proto::agent::outward::Part as Out;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::net::UnixStream;

/// The engine says how a program ended a moment after its output did.
const END_TOLD_WITHIN: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// Both ways of a program.
type Ways = (Pin<Box<dyn AsyncWrite + Send>>, BoxStream<'static, Out>);

pub(crate) async fn start(
    engine: &Engine,
    container: &str,
    program: Program,
) -> Result<Visit, String> {
    let client = engine.client();
    let has_terminal = program.terminal.is_some();
    let mut environment = vec![format!("{MARK}={}", program.mark)];
    if let Some(terminal) = program.terminal.as_ref().filter(|one| !one.name.is_empty()) {
        environment.push(format!("TERM={}", terminal.name));
    }
    let created = client.create_exec(
        container,
        CreateExecOptions {
            attach_stdin: Some(true),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(has_terminal),
            env: Some(environment),
            cmd: Some(program.command.clone()),
            ..CreateExecOptions::default()
        },
    );
    let id = {
        let _place = around(ENGINE, "make a program for a visitor");
        created.await.map_err(refused)?.id
    };
    let end = program.ending();
    let place = around(ENGINE, "start a program for a visitor");
    let (input, written) = if has_terminal {
        with_terminal(engine.socket(), &id).await?
    } else {
        with_pipes(client, &id).await?
    };
    let known = client.inspect_exec(&id).await.ok();
    drop(place);
    let process = known.and_then(|known| u32::try_from(known.pid?).ok());
    let resize = {
        let (client, id) = (client.clone(), id.clone());
        move |size: Size| {
            let (client, id) = (client.clone(), id.clone());
            tokio::spawn(async move {
                let size = ResizeExecOptions {
                    height: size.rows,
                    width: size.columns,
                };
                if let Err(error) = client.resize_exec(&id, size).await {
                    tracing::debug!(%error, "a terminal keeps its size");
                }
            });
        }
    };
    if let Some(terminal) = &program.terminal {
        resize(Size::from(terminal));
    }
    let exit = exit_code(client.clone(), id);
    Ok(Visit {
        input,
        output: written.chain(stream::once(exit)).boxed(),
        resize: Box::new(resize),
        process: process.filter(|process| *process > 0),
        _end: end,
    })
}

fn refused(error: impl std::fmt::Display) -> String {
    format!("it cannot be started: {error}")
}

async fn with_pipes(client: &Docker, id: &str) -> Result<Ways, String> {
    let options = Some(StartExecOptions::default());
    let started = client.start_exec(id, options).await.map_err(refused)?;
    let StartExecResults::Attached {
        output: written,
        input,
    } = started
    else {
        return Err("the engine gives no way in".to_owned());
    };
    let written = unbroken(written).map(|piece| match piece {
        LogOutput::StdErr { message } => Out::Errors(message.into()),
        piece => output(piece.into_bytes()),
    });
    Ok((input, written.boxed()))
}

/// What a terminal writes comes as it is, and the client would look for frames in it.
/// <https://docs.docker.com/reference/api/engine/version/v1.47/#tag/Exec/operation/ExecStart>
async fn with_terminal(socket: &Path, id: &str) -> Result<Ways, String> {
    let stream = UnixStream::connect(socket).await.map_err(refused)?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(refused)?;
    tokio::spawn(connection.with_upgrades());
    let request = Request::post(format!("/exec/{id}/start"))
        .header(header::HOST, "docker")
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "tcp")
        .body(Full::new(Bytes::from_static(
            br#"{"Detach":false,"Tty":true}"#,
        )))
        .map_err(refused)?;
    let answer = sender.send_request(request).await.map_err(refused)?;
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        let why = answer.into_body().collect().await.map_err(refused)?;
        return Err(refused(String::from_utf8_lossy(&why.to_bytes())));
    }
    let stream = hyper::upgrade::on(answer).await.map_err(refused)?;
    let (reader, writer) = tokio::io::split(TokioIo::new(stream));
    Ok((Box::pin(writer), pieces(reader).map(output).boxed()))
}

async fn exit_code(client: Docker, id: String) -> Out {
    let asking = async {
        let _place = around(ENGINE, "tell how a visitor's program ended");
        loop {
            match client.inspect_exec(&id).await {
                Ok(known) if known.running == Some(true) => tokio::time::sleep(ASK_AGAIN).await,
                Ok(known) => return known.exit_code,
                Err(_) => return None,
            }
        }
    };
    let code = tokio::time::timeout(END_TOLD_WITHIN, asking).await;
    match code
        .ok()
        .flatten()
        .and_then(|code| i32::try_from(code).ok())
    {
        Some(code) => Out::ExitCode(code),
        None => Out::Refusal("the engine does not say how it ended".to_owned()),
    }
}
