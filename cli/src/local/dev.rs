//! `platform run --dev`: executes a run in the local folder without a coordinator. Environment variables and cached
//! Python environments work as on a node, but there is no agent, so the SDK uploads tracking data itself.

use agent::process::Environments;
use agent_core::{Assignment, GrantedDevice, Intent, Key, LaunchOptions, Observation, Workload};
use agent_runtime::attempt::Attempt;
use agent_runtime::cache::blobs::{BlobCache, BlobSource, FetchError};
use agent_runtime::{NodeContext, Progress, WorkloadLayout};
use agent_telemetry::{CudaIndices, DeviceSource, open};
use cli_client::{config, random_hex};
use cli_commands::runs::submit::args::RunArgs;
use cli_commands::runs::submit::{data_args, prepare};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit, on_path};
use cli_project::dependencies::ProjectDependencies;
use futures::future::BoxFuture;
use platform_proto::http::RunSpec;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum number of Python environments cached for `--dev`. This cache is separate from the agent's.
const MAX_ENVIRONMENTS: usize = 20;

/// Runs the spec locally and returns the workload's exit code.
pub async fn run(printer: &Printer, mut args: RunArgs) -> Outcome {
    let home = &config::home()?;
    let folder = prepare::canonical_folder(&args.folder)?;
    let resolved = prepare::resolve(&mut args, &folder)?;
    let spec = prepare::spec(&args, &folder, &resolved)?;
    if let Some(note) = data_args::check_local(&spec.launch, &folder)? {
        printer.note(&note);
    }
    if spec.image.is_some() {
        printer.note("--dev runs without the container image");
    }
    if !spec.secrets.is_empty() {
        printer.note("--dev reads each secret from the environment variable of the same name");
    }
    if spec.nodes > 1 {
        printer.note(&format!(
            "--dev runs on this machine only, not on {} nodes",
            spec.nodes
        ));
    }
    let dev = home.join("dev");
    let id = format!("dev-{}", random_hex(4)?);
    let attempt_folder = dev.join(&id);
    std::fs::create_dir_all(&attempt_folder).map_err(on_path("create", &attempt_folder))?;
    let _cleanup = RemoveOnDrop(attempt_folder.clone());
    // Run in the project folder itself, not in a copy.
    std::os::unix::fs::symlink(&folder, attempt_folder.join("work"))
        .map_err(on_path("create", &attempt_folder))?;
    if spec.requirements_path.is_none() && !args.no_requirements {
        let found = ProjectDependencies::detect(&folder, resolved.script.as_deref());
        for warning in found.warnings {
            printer.note(&warning);
        }
        if let Some((_, text)) = found.requirements {
            let path = agent_runtime::python::requirements::declared_path(&attempt_folder);
            std::fs::write(&path, text).map_err(on_path("write", &path))?;
        }
    }
    let (devices, cuda_indices) = devices(printer, &spec).await?;
    let memory_mib = spec.gpu_memory_mib.filter(|_| spec.gpus != Some(0));
    let attempt = Attempt {
        assignment: assignment(&id, spec, devices),
        folder: attempt_folder,
    };
    let variables = variables(printer, home, &dev, &attempt, memory_mib, cuda_indices).await?;
    start(&attempt, &folder, variables).await
}

struct RemoveOnDrop(PathBuf);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        // Ignore a failed cleanup: the folder contains only the package installer's log.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A file source with no files: `run --dev` uses the local folder, so it never downloads the run's code.
#[derive(Debug)]
struct EmptyBlobSource;

impl BlobSource for EmptyBlobSource {
    fn read<'a>(
        &'a self,
        sha256: &'a str,
        _sink: &'a mut (dyn FnMut(&[u8]) -> io::Result<()> + Send),
    ) -> BoxFuture<'a, Result<io::Result<()>, FetchError>> {
        Box::pin(async move { Err(FetchError::Missing(sha256.to_owned())) })
    }
}

/// Selects the first local devices that match the spec, if any.
async fn devices(
    printer: &Printer,
    spec: &RunSpec,
) -> Result<(Vec<GrantedDevice>, CudaIndices), Failure> {
    if spec.gpus == Some(0) {
        return Ok(Default::default());
    }
    let (found, cuda_indices) = tokio::task::spawn_blocking(|| {
        let telemetry = open(&DeviceSource::Auto, "dev", Path::new("."), false);
        (telemetry.devices(), telemetry.cuda_indices())
    })
    .await
    .map_err(|error| Failure::error(format!("failed to detect devices: {error}")))?;
    let requested = match (spec.gpu_share_milli, spec.gpus) {
        (Some(_), _) => 1,
        (None, gpus) => gpus.map_or(1, |gpus| gpus as usize),
    };
    let fits = |model: &str| {
        spec.gpu_model
            .as_deref()
            .is_none_or(|wanted| model.to_lowercase().contains(&wanted.to_lowercase()))
    };
    let granted: Vec<GrantedDevice> = found
        .into_iter()
        .filter(|device| fits(&device.model))
        .take(requested)
        .map(|device| GrantedDevice {
            id: device.id,
            index: device.index,
            share_milli: spec.gpu_share_milli.unwrap_or(1000),
            memory_mib: spec.gpu_memory_mib.unwrap_or(0),
            model: device.model,
            simulated: device.simulated,
        })
        .collect();
    let explicit = spec.gpus.is_some() || spec.gpu_share_milli.is_some();
    if explicit && granted.len() < requested {
        printer.note(&format!(
            "this machine has {} of the {requested} requested GPUs",
            granted.len()
        ));
    }
    Ok((granted, cuda_indices))
}

fn assignment(id: &str, spec: RunSpec, devices: Vec<GrantedDevice>) -> Assignment {
    Assignment {
        key: Key {
            run: 0,
            attempt: 1,
            member: 0,
        },
        epoch: 0,
        intent: Intent::Run,
        stop_reason: String::new(),
        grace_ms: 0,
        stop_warning_ms: 0,
        workload: Workload {
            name: spec.name,
            command: spec.command,
            environment: spec.environment,
            source_sha256: String::new(),
            requirements_path: spec.requirements_path.unwrap_or_default(),
            image: String::new(),
            time_limit_ms: spec
                .time_limit_ms
                .into_iter()
                .chain(spec.total_time_limit_ms)
                .min()
                .unwrap_or(0),
            tags: spec.tags,
            model: spec.model.unwrap_or_default(),
            tenant: spec.tenant.unwrap_or_else(|| "default".to_owned()),
            user: std::env::var("USER").unwrap_or_else(|_| "local".to_owned()),
            display_id: id.to_owned(),
            working_folder: String::new(),
            // Dev runs get no warning signal before the time limit.
            warning: None,
            files_sha256: String::new(),
            serves: false,
            // Pass no secrets: in a dev run, the SDK reads them from the user's environment.
            secrets: Vec::new(),
            exceptions: Vec::new(),
            token: String::new(),
            // Set no package indexes: they come from the policy, which a dev run does not fetch.
            package_indexes: std::collections::BTreeMap::new(),
            launch: LaunchOptions::default(),
            outputs_limit_bytes: None,
            volumes: Vec::new(),
            hidden_volume_paths: Vec::new(),
        },
        devices,
        member_count: 1,
        member_nodes: Vec::new(),
        master_address: None,
        gang_addresses: Vec::new(),
        fence: false,
        cpu_milli: spec.cpu_milli.unwrap_or(0),
        memory_mib: 0,
        notice: String::new(),
        taken_us: None,
    }
}

/// Returns the environment variables to add for the workload. `memory_mib` is the requested GPU memory cap.
async fn variables(
    printer: &Printer,
    home: &Path,
    dev: &Path,
    attempt: &Attempt,
    memory_mib: Option<u64>,
    cuda_indices: CudaIndices,
) -> Result<Vec<(String, String)>, Failure> {
    let sdk = dev.join("sdk");
    let sdk = agent::sdk::unpack(&sdk).map_err(on_path("write", &sdk))?;
    let cache = dev.join("environments");
    let environments =
        Environments::open(cache.clone(), PathBuf::from("python3"), MAX_ENVIRONMENTS)
            .map_err(on_path("open", &cache))?;
    let (events, mut receiver) = mpsc::unbounded_channel();
    let progress = Progress::new(attempt.key(), events.clone());
    let built = environments.ensure(attempt, None, &progress);
    tokio::pin!(built);
    let environment = loop {
        tokio::select! {
            built = &mut built => break built.map_err(|failure| Failure::error(failure.message))?,
            Some(event) = receiver.recv() => {
                if let Observation::Progress { detail } = event.observation {
                    printer.note(&detail);
                }
            }
        }
    };
    let blobs = dev.join("blobs");
    let blobs = BlobCache::open(blobs.clone(), 0, Arc::new(EmptyBlobSource))
        .map_err(on_path("open", &blobs))?;
    let node = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let context = NodeContext {
        events,
        blobs: Arc::new(blobs),
        sdk: sdk.clone(),
        node,
        address: None,
        interface: None,
        devices: 0,
        cuda_indices,
        binds: agent_runtime::binds::Binds::default(),
        mps: None,
        secrets: None,
        api: None,
    };
    let places = WorkloadLayout {
        work: &prepare::canonical_folder(&attempt.work())?,
        spool: &home.join("spool"),
        sdk: &sdk,
        socket: None,
        secrets: None,
        interface: None,
        master: None,
        coordinators: "",
    };
    let inherited = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut variables = context.environment(attempt, places, &inherited.collect());
    variables.remove("PLATFORM_SENDER");
    // Pass the requested GPU memory cap to the workload even if this machine has no GPU.
    if let Some(cap) = memory_mib {
        variables.insert("PLATFORM_GPU_MEMORY_MIB".to_owned(), cap.to_string());
    }
    let path = std::env::var("PATH").unwrap_or_default();
    let fallback = environments.fallback_programs().display().to_string();
    variables.insert("PATH".to_owned(), format!("{path}:{fallback}"));
    if let Some(environment) = environment {
        environment.activate(&mut variables);
    }
    Ok(variables.into_iter().collect())
}

async fn start(attempt: &Attempt, folder: &Path, variables: Vec<(String, String)>) -> Outcome {
    let workload = &attempt.assignment.workload;
    let Some((program, arguments)) = workload.command.split_first() else {
        return Err(Failure::usage("nothing to run"));
    };
    let path = variables
        .iter()
        .find(|(name, _)| name == "PATH")
        .map(|(_, path)| path.clone())
        .unwrap_or_default();
    let found = find_program(program, folder, &path);
    let mut command = tokio::process::Command::new(found.unwrap_or_else(|| PathBuf::from(program)));
    command
        .args(arguments)
        .current_dir(folder)
        .env_remove("PLATFORM_SENDER")
        .envs(variables)
        .kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| {
        Failure::error(format!("failed to start `{program}`: {error}"))
            .hint("check that it is installed and on PATH")
    })?;
    let limit = match workload.time_limit_ms {
        0 => Duration::MAX,
        ms => Duration::from_millis(ms),
    };
    let deadline = tokio::time::sleep(limit.min(Duration::from_secs(10 * 366 * 86_400)));
    tokio::pin!(deadline);
    loop {
        tokio::select! {
            ended = child.wait() => {
                let status = ended.map_err(|error| Failure::error(format!("failed to wait for `{program}`: {error}")))?;
                return Ok(exit_code(status));
            }
            // The terminal also sends SIGINT to the workload, so keep waiting for it to exit.
            _ = tokio::signal::ctrl_c() => {}
            () = &mut deadline => {
                let _ = child.kill().await;
                return Ok(124);
            }
        }
    }
}

/// Resolves a program's path. Bare names use the workload's PATH, which starts with the virtual environment.
fn find_program(program: &str, folder: &Path, path: &str) -> Option<PathBuf> {
    if program.contains('/') {
        return Some(folder.join(program));
    }
    std::env::split_paths(path)
        .map(|entry| entry.join(program))
        .find(|candidate| candidate.is_file())
}

fn exit_code(status: ExitStatus) -> u8 {
    let code = status
        .code()
        .or_else(|| status.signal().map(|signal| 128 + signal))
        .unwrap_or(i32::from(exit::ERROR));
    u8::try_from(code).unwrap_or(exit::ERROR)
}
