//! A service: a release whose replicas run the user's command in place of the model server.

use crate::error::{Rejection, ensure};
use platform_spec::datasets::Source;
use platform_spec::services::ServiceRouting;
use platform_spec::{LaunchOptions, ModelName, WorkloadSpec, duration, format_bytes};
use serde::{Deserialize, Serialize};

/// Paths that gateways answer themselves.
const RESERVED_NAMES: [&str; 2] = ["v1", "healthz"];
const MINUTE_MS: u64 = 60 * 1000;
const DEFAULT_START_TIMEOUT_MS: u64 = 10 * MINUTE_MS;
/// An engine loads its weights and compiles kernels before it is ready.
const DEFAULT_ENGINE_START_TIMEOUT_MS: u64 = 30 * MINUTE_MS;
const MAX_START_TIMEOUT_MS: u64 = 24 * 60 * MINUTE_MS;
/// Also the longest time for which a stopping replica holds its GPUs.
const MAX_REQUEST_TIMEOUT_MS: u64 = 60 * MINUTE_MS;
const MAX_UNHEALTHY_TIMEOUT_MS: u64 = 24 * 60 * MINUTE_MS;
const MIN_BODY_BYTES: u64 = 1 << 10;
const MAX_SERVICE_BODY_BYTES: u64 = 1 << 30;
/// A gateway buffers no more than this for all requests to engines together.
const MAX_ENGINE_BODY_BYTES: u64 = 512 << 20;
/// The model server holds no more than this for all its requests together.
const MAX_MODEL_BODY_BYTES: u64 = 256 << 20;
const MAX_CORS_ORIGINS: usize = 50;
const MAX_URL_BYTES: usize = 512;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceSpec {
    /// Template of a replica. The release sets its name, pool, tags, whole GPUs, CPU and memory.
    pub run: WorkloadSpec,
    pub routing: ServiceRouting,
    pub start_timeout_ms: Option<u64>,
}

impl ServiceSpec {
    /// Returns how long a replica may take from the start of its command until it is ready.
    pub fn effective_start_timeout_ms(&self) -> u64 {
        self.start_timeout_ms.unwrap_or(match self.routing.llm {
            Some(_) => DEFAULT_ENGINE_START_TIMEOUT_MS,
            None => DEFAULT_START_TIMEOUT_MS,
        })
    }

    /// Returns the versions of a registered model that the service reads as data sets.
    pub fn versions_of<'a>(&'a self, model: &'a str) -> impl Iterator<Item = u64> + 'a {
        self.run
            .launch
            .data
            .values()
            .filter_map(move |input| match Source::parse(&input.source) {
                Ok(Source::Model { name, number }) if name == model => number.map(u64::from),
                _ => None,
            })
    }

    /// Returns a replica's whole GPUs if the request names no number. `None` for a fraction of a GPU.
    pub(super) fn default_gpus(&self) -> Option<u32> {
        let run = &self.run;
        let describes_gpu = run.gpu_memory_mib.is_some() || run.gpu_model.is_some();
        run.gpu_share_milli
            .is_none()
            .then_some(describes_gpu.into())
    }

    pub(super) fn check(&self, name: &ModelName) -> Result<(), Rejection> {
        ensure(!RESERVED_NAMES.contains(&name.as_str()), || {
            Rejection::invalid(format!(
                "the name {name} is reserved: gateways answer /{name} themselves"
            ))
            .allowed(format!("any name except {}", RESERVED_NAMES.join(" and ")))
        })?;
        let Some(http) = &self.run.launch.http else {
            return Err(Rejection::invalid("a service needs launch.http")
                .allowed(r#"such as {"port": 8000}"#));
        };
        ensure(http.port != Some(0), || {
            Rejection::invalid("invalid port 0").allowed("1 to 65535")
        })?;
        if let Some(path) = &http.health {
            let is_plain = path
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"#\"<>`\\".contains(&byte));
            ensure(
                path.starts_with('/') && is_plain && path.len() <= MAX_URL_BYTES,
                || {
                    Rejection::invalid(format!("invalid health check path {path:?}"))
                        .allowed("a percent-encoded path that begins with '/', such as /health")
                },
            )?;
        }
        ensure(
            http.port.is_none() || !self.run.environment.contains_key("PORT"),
            || {
                Rejection::invalid("the platform sets the environment variable PORT of a service")
                    .hint("use --port")
            },
        )?;
        let alias = self.routing.llm.as_ref().and_then(|llm| llm.alias.as_ref());
        ensure(
            alias.is_none_or(|alias| (1..=MAX_URL_BYTES).contains(&alias.len())),
            || {
                Rejection::invalid("invalid model alias")
                    .allowed(format!("1 to {MAX_URL_BYTES} bytes"))
            },
        )?;
        check_timeout("start timeout", self.start_timeout_ms, MAX_START_TIMEOUT_MS)?;
        check_unsupported(&self.run)
    }
}

/// Rejects the settings of batch runs, which would otherwise be ignored or would end replicas.
fn check_unsupported(run: &WorkloadSpec) -> Result<(), Rejection> {
    let LaunchOptions {
        pipeline,
        workspace,
        checkpoint_dir,
        resume_from,
        stall_timeout_ms,
        keep,
        ..
    } = &run.launch;
    let fields = [
        ("nodes", run.nodes > 1),
        ("fallback_pools", !run.fallback_pools.is_empty()),
        (
            "priority",
            run.priority != 0 || run.priority_class.is_some(),
        ),
        ("time_limit_ms", run.time_limit_ms.is_some()),
        ("total_time_limit_ms", run.total_time_limit_ms.is_some()),
        ("start_deadline_ms", run.start_deadline_ms.is_some()),
        ("retries", run.retries > 0),
        ("after", !run.after.is_empty()),
        ("on_disconnect", !run.on_disconnect.is_default()),
        ("launch.pipeline", pipeline.is_some()),
        ("launch.workspace", workspace.is_some()),
        ("launch.checkpoint_dir", checkpoint_dir.is_some()),
        ("launch.resume_from", resume_from.is_some()),
        ("launch.stall_timeout_ms", stall_timeout_ms.is_some()),
        ("launch.keep", !keep.is_empty()),
    ];
    match fields.iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => Err(Rejection::invalid(format!("a service cannot set {field}"))),
        None => Ok(()),
    }
}

/// Checks the settings that gateways apply to the requests of a service or model.
pub(super) fn check_gateway_settings(
    timeout_ms: Option<u64>,
    cors_origins: &[String],
) -> Result<(), Rejection> {
    check_timeout("request timeout", timeout_ms, MAX_REQUEST_TIMEOUT_MS)?;
    ensure(cors_origins.len() <= MAX_CORS_ORIGINS, || {
        Rejection::invalid(format!("too many CORS origins: {}", cors_origins.len()))
            .allowed(format!("up to {MAX_CORS_ORIGINS}"))
    })?;
    match cors_origins.iter().find(|origin| *origin != "*" && !is_origin(origin)) {
        Some(origin) => Err(Rejection::invalid(format!("invalid CORS origin {origin:?}")).allowed(
            "an origin as browsers send it, in lower case and without a path or default port, such as \
             https://app.example.com or http://localhost:3000; or * for all",
        )),
        None => Ok(()),
    }
}

pub(super) fn check_unhealthy_timeout(given_ms: Option<u64>) -> Result<(), Rejection> {
    check_timeout(
        "timeout for unhealthy replicas",
        given_ms.filter(|ms| *ms > 0),
        MAX_UNHEALTHY_TIMEOUT_MS,
    )
    .map_err(|rejection| rejection.hint("to never replace them, use --unhealthy-timeout 0"))
}

pub(super) fn check_max_body(
    given_bytes: Option<u64>,
    service: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let Some(bytes) = given_bytes else {
        return Ok(());
    };

    let max_bytes = match service {
        Some(service) if service.routing.llm.is_some() => MAX_ENGINE_BODY_BYTES,
        Some(_) => MAX_SERVICE_BODY_BYTES,
        None => MAX_MODEL_BODY_BYTES,
    };
    ensure((MIN_BODY_BYTES..=max_bytes).contains(&bytes), || {
        Rejection::invalid(format!(
            "a maximum body size of {} is out of range",
            format_bytes(bytes)
        ))
        .allowed(format!("1K to {}M", max_bytes >> 20))
    })
}

fn check_timeout(name: &str, given_ms: Option<u64>, max_ms: u64) -> Result<(), Rejection> {
    let text = |ms: u64| duration(ms.saturating_mul(1000));
    match given_ms.filter(|ms| !(1000..=max_ms).contains(ms)) {
        Some(ms) => Err(
            Rejection::invalid(format!("a {name} of {} is out of range", text(ms)))
                .allowed(format!("1s to {}", text(max_ms))),
        ),
        None => Ok(()),
    }
}

/// Gateways compare origins byte by byte, so any other spelling than a browser's would never match.
fn is_origin(origin: &str) -> bool {
    let (authority, default_port) = match origin.split_once("://") {
        Some(("http", authority)) => (authority, 80),
        Some(("https", authority)) => (authority, 443),
        _ => return false,
    };
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => (host, Some(port)),
        _ => (authority, None),
    };
    let is_host = match host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
    {
        Some(address) => address
            .parse::<core::net::Ipv6Addr>()
            .is_ok_and(|parsed| parsed.to_string() == address),
        None => {
            !host.is_empty()
                && host
                    .bytes()
                    .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_'))
        }
    };
    let is_port = |text: &str| {
        text.parse::<u16>()
            .is_ok_and(|port| port != default_port && port.to_string() == text)
    };
    is_host && port.is_none_or(is_port) && origin.len() <= MAX_URL_BYTES
}
