//! `platform gateway`, and the gateway of `platform up`.

use crate::args::Gateway;
use crate::startup::{certificate, gateway_not_started, log, stop_on_signal};
use crate::systemd::{Reload, stay_alive};
use cli_client::{Global, fetch_authority};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use gateway::{GatewayConfig, GatewayError};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use tokio_util::sync::CancellationToken;

/// Port on which models are served unless --serve names another.
const USUAL_PORT: u16 = 7480;

/// Starts a gateway and stays until asked to stop.
pub async fn run(global: &Global, printer: &Printer, args: Gateway) -> Outcome {
    log(printer, &args.logging)?;
    let endpoint = global.endpoint()?;
    let shutdown = stop_on_signal()?;
    let reload = Reload::on_hangup(shutdown.clone())?;
    let certificate = certificate(args.certificate.as_deref(), args.key.as_deref())?;
    let authority = match args.authority {
        Some(fingerprint) => Some(fetch_authority(&endpoint.url, &fingerprint).await?),
        None => endpoint.authority,
    };
    let public_url = args.public_url.as_deref();
    let config = GatewayConfig {
        authority,
        public_url: public_url.map(|url| url.trim_end_matches('/').to_owned()),
        certificate,
        requests_per_second: args.requests_per_second,
        linger: args.linger.unwrap_or_default(),
        ..GatewayConfig::new(args.listen, endpoint.url, endpoint.token)
    };
    let gateway = gateway::start(config, shutdown)
        .await
        .map_err(gateway_not_started)?;
    printer.note(&format!("the gateway serves models at {}", gateway.address));
    tokio::select! {
        () = gateway.wait() => {}
        () = stay_alive(|| ()) => {}
    }
    reload.begin()?;
    Ok(exit::DONE)
}

/// The gateway of a platform in one process.
pub async fn beside(
    coordinator_url: &str,
    token: &str,
    listen: Option<SocketAddr>,
    shutdown: CancellationToken,
) -> Result<gateway::Gateway, Failure> {
    let start = |listen: SocketAddr| {
        let config = GatewayConfig::new(listen, coordinator_url.to_owned(), token.to_owned());
        gateway::start(config, shutdown.clone())
    };
    let usual = SocketAddr::from((Ipv4Addr::LOCALHOST, USUAL_PORT));
    let started = match (start(listen.unwrap_or(usual)).await, listen) {
        // Another platform on this machine uses the default port.
        (Err(GatewayError::Listen { source, .. }), None)
            if source.kind() == ErrorKind::AddrInUse =>
        {
            start(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await
        }
        (started, _) => started,
    };
    started.map_err(gateway_not_started)
}
