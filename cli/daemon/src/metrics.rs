//! The process's Prometheus recorder, and the checks of `--metrics` and `--metrics-token-file`.

use agent_telemetry::endpoint::{MetricsEndpoint, ServerConfig};
use cli_output::failure::{Failure, on_path};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use platform_transport::TransportError;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

const DURATION_BUCKETS_SECONDS: [f64; 10] =
    [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
const MIN_TOKEN_BYTES: usize = 16;

static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// Installs the recorder that supplies `GET /metrics`. Call at most once per process.
pub(crate) fn init_metrics() -> Result<PrometheusHandle, Failure> {
    // Timings with other names were released as summaries, and stay so.
    let histograms = Matcher::Suffix("_duration_seconds".to_owned());
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(histograms, &DURATION_BUCKETS_SECONDS)
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| {
            Failure::error(format!("failed to install the metrics recorder: {error}"))
        })?;
    let _ = RECORDER.set(handle.clone());
    let upkeep = handle.clone();
    tokio::spawn(async move {
        // Run the recorder's upkeep regularly, so that histogram samples do not pile up between scrapes.
        let mut interval = tokio::time::interval(Duration::from_secs(5));
        loop {
            interval.tick().await;
            upkeep.run_upkeep();
        }
    });
    Ok(handle)
}

fn render() -> String {
    RECORDER
        .get()
        .map(PrometheusHandle::render)
        .unwrap_or_default()
}

/// The flags `--metrics` and `--metrics-token-file`.
pub(crate) struct MetricsFlags<'a> {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) token_file: Option<&'a Path>,
}

impl MetricsFlags<'_> {
    /// Rejects an address that other machines could read without TLS and a token.
    pub(crate) fn check(&self, has_certificate: bool) -> Result<(), Failure> {
        if let Some(address) = self.address.filter(|address| !address.ip().is_loopback()) {
            let lacks = |what: &str| {
                let message = format!(
                    "--metrics {address} is reachable from other machines, and this listener has no {what}"
                );
                Failure::usage(message)
                    .allowed(format!("127.0.0.1:{0} or [::1]:{0}", address.port()))
            };
            if !has_certificate {
                return Err(lacks("TLS").hint(
                    "TLS needs an agent that has joined a cluster, or a gateway with --certificate",
                ));
            }
            if self.token_file.is_none() {
                return Err(
                    lacks("token").hint("add --metrics-token-file FILE; see docs/monitoring.md")
                );
            }
        }
        Ok(())
    }

    pub(crate) fn token(&self) -> Result<Option<String>, Failure> {
        self.token_file.map(read_token).transpose()
    }

    /// Describes the listener, if one was requested. `tls` presents the service's certificate, if it has one.
    pub(crate) fn endpoint(
        &self,
        tls: Option<Result<ServerConfig, TransportError>>,
    ) -> Result<Option<MetricsEndpoint>, Failure> {
        let Some(address) = self.address else {
            return Ok(None);
        };
        self.check(tls.is_some())?;
        let token = self.token()?;
        let tls = tls.filter(|_| token.is_some()).transpose();
        let tls = tls.map_err(|error| {
            Failure::error(format!("failed to set up TLS for --metrics: {error}"))
        })?;
        Ok(Some(MetricsEndpoint::new(
            address,
            render,
            token.as_deref(),
            tls,
        )))
    }
}

fn read_token(path: &Path) -> Result<String, Failure> {
    let text = std::fs::read_to_string(path).map_err(on_path("read", path))?;
    let token = text.trim();
    if token.len() >= MIN_TOKEN_BYTES && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(token.to_owned());
    }
    let path = path.display();
    Err(Failure::usage(format!(
        "--metrics-token-file {path} contains no valid token"
    ))
    .allowed(format!(
        "at least {MIN_TOKEN_BYTES} ASCII characters, without spaces"
    ))
    .hint("create one with: openssl rand -hex 32"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_beyond_loopback_needs_tls_and_a_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let check = |address: &str, token: Option<&str>, has_certificate| {
            std::fs::write(file.path(), token.unwrap_or_default()).unwrap();
            let flags = MetricsFlags {
                address: Some(address.parse().unwrap()),
                token_file: token.map(|_| file.path()),
            };
            flags
                .check(has_certificate)
                .and_then(|()| flags.token())
                .map_err(|failure| failure.to_string())
        };
        let token = Some("0123456789abcdef\n");
        assert_eq!(check("127.0.0.1:1", None, false), Ok(None));
        assert_eq!(
            check("0.0.0.0:1", token, true).unwrap().as_deref(),
            token.map(str::trim)
        );
        for (token, has_certificate, error) in [
            (token, false, "no TLS"),
            (None, true, "no token"),
            (Some("\n"), true, "no valid token"),
        ] {
            let message = check("[::]:1", token, has_certificate).unwrap_err();
            assert!(message.contains(error), "{message}");
        }
    }
}
