//! Finds the settings that a redeployment drops. A new version inherits no flags, and a forgotten one is easy to miss.

use super::request::DeployRequest;
use super::service::ServiceSpec;
use platform_spec::PoolName;
use platform_spec::services::DEFAULT_SERVICE_PORT;
use std::collections::BTreeSet;

/// Allows llama.cpp's `-nkvo`. A longer word after one dash may include a value.
const MAX_SHORT_OPTION_LETTERS: usize = 4;

/// Returns the names of the settings that `old` has and `new` lacks. Omits their values, which may be credentials.
pub fn dropped_settings(old: &DeployRequest, new: &DeployRequest) -> Vec<String> {
    settings(old).difference(&settings(new)).cloned().collect()
}

fn given<const N: usize>(flags: [(&str, bool); N]) -> BTreeSet<String> {
    flags
        .into_iter()
        .filter(|(_, is_given)| *is_given)
        .map(|(flag, _)| flag.to_owned())
        .collect()
}

fn settings(request: &DeployRequest) -> BTreeSet<String> {
    let overrides = &request.overrides;
    let mut names = given([
        (
            "--pool",
            request
                .pool
                .as_ref()
                .is_some_and(|pool| *pool != PoolName::default_pool()),
        ),
        ("--stateful", request.is_stateful),
        ("--timeout", request.timeout_ms.is_some()),
        (
            "--unhealthy-timeout",
            request.unhealthy_timeout_ms.is_some(),
        ),
        ("--max-body", request.max_body_bytes.is_some()),
        ("--replicas", overrides.replicas.is_some()),
        ("--gpus", overrides.gpus.is_some()),
        ("--cpus", overrides.cpu_milli.is_some()),
        ("--memory", overrides.memory_mib.is_some()),
        ("--override metric", overrides.threshold.is_some()),
    ]);

    names.extend(request.tags.keys().map(|key| format!("--tag {key}")));
    names.extend(
        request
            .cors_origins
            .iter()
            .map(|origin| format!("--cors-origin {origin}")),
    );
    if let Some(service) = &request.service {
        names.extend(service_settings(service));
        names.extend(arguments(service));
    }
    names
}

fn service_settings(service: &ServiceSpec) -> BTreeSet<String> {
    let run = &service.run;
    // The platform chooses an engine's port and health check.
    let http = run
        .launch
        .http
        .as_ref()
        .filter(|_| service.routing.llm.is_none());
    let mut names = given([
        (
            "--port",
            http.and_then(|http| http.port)
                .is_some_and(|port| port != DEFAULT_SERVICE_PORT),
        ),
        ("--health", http.is_some_and(|http| http.health.is_some())),
        ("--start-timeout", service.start_timeout_ms.is_some()),
        ("--gpu-fraction", run.gpu_share_milli.is_some()),
        ("--gpu-memory", run.gpu_memory_mib.is_some()),
        ("--gpu-model", run.gpu_model.is_some()),
        ("--image", run.image.is_some()),
        ("--shm-size", run.launch.shm_size_mib.is_some()),
        ("--requirements", run.requirements_path.is_some()),
    ]);

    names.extend(run.environment.keys().map(|name| format!("--env {name}")));
    names.extend(run.secrets.iter().map(|name| format!("--secret {name}")));
    names.extend(run.launch.data.keys().map(|name| format!("--data {name}")));
    names.extend(
        run.launch
            .volumes
            .iter()
            .map(|name| format!("--volume {name}")),
    );
    names
}

fn arguments(service: &ServiceSpec) -> impl Iterator<Item = String> {
    let is_engine = service.routing.llm.is_some();
    // An engine's arguments follow those of its launcher.
    let words = service
        .run
        .command
        .iter()
        .skip_while(move |word| is_engine && *word != "--");

    words.filter_map(|word| option_name(word)).map(move |name| {
        if is_engine {
            format!("engine argument {}", name.replace('_', "-"))
        } else {
            format!("argument {name}")
        }
    })
}

fn option_name(word: &str) -> Option<&str> {
    let option = word.split(['=', ' ']).next()?;
    let name = match option.strip_prefix("--") {
        Some(long) => long,
        None => option
            .strip_prefix('-')
            .filter(|short| short.len() <= MAX_SHORT_OPTION_LETTERS)?,
    };
    name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        .then_some(option)
}
