//! Node state shared by all runtimes, and the environment variables of a workload.

use super::api::ApiSocket;
use super::events::RuntimeEvents;
use super::threads::{self, TORCHRUN_NPROC_VARIABLE};
use super::{Progress, gpus, proxy};
use crate::attempt::secrets::{self, SecretSource};
use crate::attempt::{Attempt, LaunchFailure, masking, port, socket, storage_failure};
use crate::binds::Binds;
use crate::cache::blobs::BlobCache;
use crate::cache::{files, package};
use crate::infiniband;
use crate::mps::{self, Mps};
use agent_core::{Assignment, GrantedDevice};
use agent_telemetry::CudaIndices;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Environment variable of the agent: the default interval of system metrics, in seconds, or `off`.
pub const SYSTEM_METRICS: &str = "PLATFORM_SYSTEM_METRICS";
/// Lowest port on which a gang's ranks find each other. Each run adds an offset, so runs on a node do not collide.
const FIRST_RENDEZVOUS_PORT: u64 = 29_500;
const RENDEZVOUS_PORTS: u64 = 1_000;
/// Makes JAX and TensorFlow allocate GPU memory on demand (<https://docs.jax.dev/en/latest/gpu_memory_allocation.html>,
/// <https://www.tensorflow.org/guide/gpu>).
const NO_PREALLOCATION: [(&str, &str); 2] = [
    ("XLA_PYTHON_CLIENT_PREALLOCATE", "false"),
    ("TF_FORCE_GPU_ALLOW_GROWTH", "true"),
];
/// Variables with which a user chooses how W&B connects.
const WANDB_SETTINGS: [&str; 3] = ["WANDB_MODE", "WANDB_API_KEY", "WANDB_IDENTITY_TOKEN_FILE"];
/// Adapters that NCCL may use: <https://docs.nvidia.com/deeplearning/nccl/user-guide/docs/env.html#nccl-ib-hca>.
const NCCL_IB_HCA: &str = "NCCL_IB_HCA";

/// Node state shared by all runtimes.
#[derive(Debug)]
pub struct NodeContext {
    pub events: RuntimeEvents,
    /// Cache of runs' code archives and files, keyed by SHA-256.
    pub blobs: Arc<BlobCache>,
    /// Folder to put in front of PYTHONPATH: it holds `engineersofai_platform`.
    pub sdk: PathBuf,
    pub node: String,
    /// Address at which other machines reach this node; `None` if unreachable or not in a cluster.
    pub address: Option<IpAddr>,
    /// Network interface that has `address`.
    pub interface: Option<String>,
    /// Number of devices, excluding simulated ones.
    pub devices: u32,
    pub cuda_indices: CudaIndices,
    /// Host folders mounted into containers.
    pub binds: Binds,
    /// MPS daemons that limit runs on shared devices; `None` if MPS is disabled.
    pub mps: Option<Arc<Mps>>,
    /// Source of secret values, if available.
    pub secrets: Option<Arc<dyn SecretSource>>,
    /// Socket that forwards pipeline containers' API requests to the coordinators, if any.
    pub api: Option<ApiSocket>,
}

/// Paths and addresses as seen from inside a workload.
#[derive(Debug, Clone, Copy)]
pub struct WorkloadLayout<'a> {
    /// Folder into which the run's uploaded code is unpacked.
    pub work: &'a Path,
    /// Folder in which the SDK writes its journal of tracking records.
    pub spool: &'a Path,
    /// SDK folder, prepended to PYTHONPATH.
    pub sdk: &'a Path,
    /// Listening socket, for serving workloads.
    pub socket: Option<&'a Path>,
    /// Secrets folder, if the workload requested any.
    pub secrets: Option<&'a Path>,
    /// Network interface for traffic between the ranks of a multi-node run.
    pub interface: Option<&'a str>,
    /// Host of rank 0. Defaults to the address or name of its node.
    pub master: Option<&'a str>,
    /// Comma-separated URLs of the coordinators; may be empty.
    pub coordinators: &'a str,
}

/// Whether other runs may share the GPU's memory. Total memory is parsed from the GPU model name, e.g. `A100-80G`.
fn is_fractional(device: &GrantedDevice) -> bool {
    let total_gib = device.model.rsplit_once('-');
    let total_gib = total_gib.and_then(|(_, memory)| memory.strip_suffix('G')?.parse::<u64>().ok());
    let is_capped = |total_gib: u64| device.memory_mib > 0 && device.memory_mib < total_gib * 900;
    device.share_milli < GrantedDevice::WHOLE_MILLI || total_gib.is_some_and(is_capped)
}

impl NodeContext {
    /// Sets up the attempt's code, additional files, secrets and socket folder. Idempotent, even after a crash.
    pub async fn materialize(
        &self,
        attempt: &Attempt,
        progress: &Progress,
    ) -> Result<(), LaunchFailure> {
        let workload = &attempt.assignment.workload;
        let work = attempt.work();
        if attempt.socket().is_some() {
            socket::create_folder(&attempt.folder)
                .map_err(|error| storage_failure(&attempt.folder, &error))?;
        }
        if !workload.secrets.is_empty() {
            let no_source = || LaunchFailure::node("this node cannot fetch secrets");
            let source = self.secrets.as_deref().ok_or_else(no_source)?;
            let values = secrets::materialize(attempt, source).await?;
            let folder = attempt.folder.clone();
            let enabled =
                tokio::task::spawn_blocking(move || masking::enable(&folder, &values)).await;
            enabled
                .unwrap_or_else(|error| Err(error.into()))
                .map_err(|error| storage_failure(&attempt.folder, &error))?;
        }
        if workload.source_sha256.is_empty() {
            package::clear(&work)?;
        } else {
            progress.report("unpacking the uploaded folder");
            let blob = self.blobs.fetch(&workload.source_sha256).await;
            let blob = blob.map_err(|failure| failure.with_prefix("the code archive"))?;
            let work = work.clone();
            tokio::task::spawn_blocking(move || package::unpack(blob.path(), &work))
                .await
                .map_err(|error| LaunchFailure::node(format!("unpack task failed: {error}")))??;
        }
        if workload.files_sha256.is_empty() {
            return Ok(());
        }
        progress.report("fetching files");
        let list = self.blobs.fetch(&workload.files_sha256).await;
        let list = list.map_err(|failure| failure.with_prefix("cannot get the list of files"))?;
        files::materialize(files::read(list).await?, &work, &self.blobs).await
    }

    /// Builds a workload's environment. Platform variables override the user's, so that a run cannot impersonate
    /// another. `inherited` holds the variables from the node or image, which the result overrides.
    pub fn environment(
        &self,
        attempt: &Attempt,
        layout: WorkloadLayout<'_>,
        inherited: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let assignment = &attempt.assignment;
        let user_path = &assignment.workload.environment;
        let lookup = |name: &str| {
            user_path
                .get(name)
                .or(inherited.get(name))
                .map(String::as_str)
        };
        let mut variables = user_path.clone();
        let threads = threads::defaults(assignment, lookup);
        for (name, value) in defaults(assignment, layout)
            .into_iter()
            .chain(threads)
            .chain(port::framework_defaults(attempt))
        {
            variables.entry(name.to_owned()).or_insert(value);
        }
        // Without credentials, W&B's client fails or prompts for a login. Offline it still writes the file that we read.
        let is_set = |name: &str| lookup(name).is_some_and(|value| !value.is_empty());
        let mut secrets = assignment.workload.secrets.iter();
        let has_secret_key = secrets.any(|name| name == "WANDB_API_KEY");
        if !has_secret_key && !WANDB_SETTINGS.into_iter().any(is_set) {
            variables.insert("WANDB_MODE".to_owned(), "offline".to_owned());
            variables.insert(
                "_PLATFORM_DEFAULT_WANDB_MODE".to_owned(),
                "offline".to_owned(),
            );
        }
        // With the `_PLATFORM_DEFAULT_` variables, `sitecustomize` reports a default when it takes effect.
        let gpus = assignment.devices.len();
        if gpus > 1 && !is_gang(assignment) && !user_path.contains_key(TORCHRUN_NPROC_VARIABLE) {
            variables.insert(
                format!("_PLATFORM_DEFAULT_{TORCHRUN_NPROC_VARIABLE}"),
                gpus.to_string(),
            );
        }
        let platform_variables = [
            self.run_variables(attempt),
            path_variables(layout),
            device_variables(&assignment.devices, self.device_indices(attempt)),
            proxy::exemptions(layout.coordinators, lookup),
            gang_variables(assignment, layout),
        ];
        for (name, value) in platform_variables.into_iter().flatten() {
            variables.insert(name.to_owned(), value);
        }
        let python_path = match variables.get("PYTHONPATH").filter(|path| !path.is_empty()) {
            Some(user_path) => format!("{}:{user_path}", layout.sdk.display()),
            None => layout.sdk.display().to_string(),
        };
        variables.insert("PYTHONPATH".to_owned(), python_path);
        variables
    }

    /// Returns the CUDA indices of the attempt's devices, or `None` if an index could select another run's GPU.
    fn device_indices(&self, attempt: &Attempt) -> Option<Vec<String>> {
        // Return no indices under MPS: its daemon renumbers the GPU to 0, and a client that cannot reach the daemon
        // would use the node's GPU 0
        // (<https://docs.nvidia.com/deploy/mps/latest/appendix-environment-variables.html>).
        if mps::device_of(attempt).is_some() {
            return None;
        }
        let index = |device: &GrantedDevice| match device.simulated {
            true => Some(device.index),
            false => self.cuda_indices.get(&device.id),
        };
        let mut devices = attempt.assignment.devices.iter();
        let indices = devices
            .clone()
            .map(|device| Some(index(device)?.to_string()));
        let indices = indices.collect::<Option<Vec<String>>>()?;
        let is_bus_order = || {
            gpus::is_bus_order(gpus::all(Path::new("/")), |uuid| {
                self.cuda_indices.get(uuid)
            })
        };
        (devices.all(|device| device.simulated) || is_bus_order()).then_some(indices)
    }

    fn run_variables(&self, attempt: &Attempt) -> Variables {
        let workload = &attempt.assignment.workload;
        let key = attempt.key();
        let mut variables = vec![
            ("PLATFORM_RUN_ID", attempt.tracked_run()),
            ("PLATFORM_RUN_NAME", workload.name.clone()),
            ("PLATFORM_ATTEMPT", key.attempt.to_string()),
            ("PLATFORM_MEMBER", key.member.to_string()),
            ("PLATFORM_SENDER", "agent".to_owned()),
            (
                "PLATFORM_TAGS",
                serde_json::json!(workload.tags).to_string(),
            ),
            ("PLATFORM_TENANT", workload.tenant.clone()),
            ("PLATFORM_USER", workload.user.clone()),
            ("PLATFORM_NODE", self.node.clone()),
            ("PYTHONUNBUFFERED", "1".to_owned()),
            // Stops setproctitle from overwriting the environment, by which we identify the run's processes.
            ("SPT_NOENV", "1".to_owned()),
        ];
        variables.extend(port::assigned(attempt).map(|port| ("PORT", port.to_string())));
        if !workload.model.is_empty() {
            variables.push(("PLATFORM_MODEL", workload.model.clone()));
        }
        if !workload.launch.data.is_empty() {
            let inputs = workload.launch.data.iter();
            let versions: BTreeMap<_, _> = inputs
                .filter_map(|(name, input)| Some((name, &input.version.as_ref()?.sha256)))
                .collect();
            variables.push((
                "PLATFORM_DATA_VERSIONS",
                serde_json::json!(versions).to_string(),
            ));
        }
        if !workload.volumes.is_empty() {
            let names: Vec<&str> = workload
                .volumes
                .iter()
                .map(|volume| volume.name.as_str())
                .collect();
            variables.push(("PLATFORM_VOLUMES", names.join(",")));
        }
        if let Some(warning) = workload.warning {
            let before_seconds = warning.before_ms / 1000;
            variables.extend([
                ("PLATFORM_WARN_SIGNAL", warning.signal.as_str().to_owned()),
                ("PLATFORM_WARN_BEFORE_SECONDS", before_seconds.to_string()),
            ]);
        }
        variables
    }
}

type Variables = Vec<(&'static str, String)>;

/// Returns the variables that the user may override.
fn defaults(assignment: &Assignment, layout: WorkloadLayout<'_>) -> Variables {
    let processes = assignment.devices.len().max(1);
    let mut variables = vec![
        (TORCHRUN_NPROC_VARIABLE, processes.to_string()),
        ("PET_MASTER_PORT", rendezvous_port(assignment).to_string()),
    ];
    // Give the node's default system metrics interval to the SDK, which tells the agent what interval to use.
    if let Ok(interval) = std::env::var(SYSTEM_METRICS) {
        variables.push((SYSTEM_METRICS, interval));
    }
    // Disable memory preallocation on a shared GPU, or the run would be killed for exceeding its memory cap.
    if assignment.devices.iter().any(is_fractional) {
        variables.extend(NO_PREALLOCATION.map(|(name, value)| (name, value.to_owned())));
    }
    if !is_gang(assignment) {
        return variables;
    }
    // Name the interface explicitly. Otherwise NCCL picks the first interface that is up, which may be a bridge, and
    // Gloo picks the interface of the host name, which may be loopback.
    if let Some(interface) = layout.interface {
        variables.extend([
            ("NCCL_SOCKET_IFNAME", format!("={interface}")),
            ("GLOO_SOCKET_IFNAME", interface.to_owned()),
        ]);
    }
    let devices = assignment.devices.iter().map(|device| device.id.as_str());
    let adapters = infiniband::nearest_adapters(&devices.collect::<Vec<_>>());
    if !adapters.is_empty() {
        variables.push((NCCL_IB_HCA, format!("={}", adapters.join(","))));
    }
    variables
}

fn path_variables(layout: WorkloadLayout<'_>) -> Variables {
    let layout = [
        ("PLATFORM_WORK_DIR", Some(layout.work)),
        ("PLATFORM_SPOOL", Some(layout.spool)),
        ("PLATFORM_SECRETS", layout.secrets),
        ("PLATFORM_SERVE_SOCKET", layout.socket),
    ];
    let present = layout.into_iter();
    let present = present.filter_map(|(name, path)| Some((name, path?.display().to_string())));
    present.collect()
}

/// Returns the variables that select GPUs. Prefers indices to UUIDs, which DeepSpeed and vLLM cannot parse.
fn device_variables(devices: &[GrantedDevice], indices: Option<Vec<String>>) -> Variables {
    let descriptions = devices.iter().map(|device| {
        serde_json::json!({
            "id": device.id,
            "index": device.index,
            "model": device.model,
            "share_milli": device.share_milli,
            "memory_mib": device.memory_mib,
            "simulated": device.simulated,
        })
    });
    let descriptions = serde_json::Value::from_iter(descriptions);
    let uuids: Vec<String> = devices.iter().map(|device| device.id.clone()).collect();
    let mut variables = vec![
        ("PLATFORM_DEVICES", descriptions.to_string()),
        ("PLATFORM_GPU_UUIDS", uuids.join(",")),
        ("CUDA_VISIBLE_DEVICES", indices.unwrap_or(uuids).join(",")),
        ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".to_owned()),
    ];
    let cap = devices.iter().map(|device| device.memory_mib).max();
    if let Some(cap) = cap.filter(|cap| *cap > 0) {
        variables.push(("PLATFORM_GPU_MEMORY_MIB", cap.to_string()));
    }
    variables
}

fn rendezvous_port(assignment: &Assignment) -> u64 {
    FIRST_RENDEZVOUS_PORT + assignment.key.run % RENDEZVOUS_PORTS
}

fn is_gang(assignment: &Assignment) -> bool {
    assignment.member_count > 1
}

fn gang_variables(assignment: &Assignment, layout: WorkloadLayout<'_>) -> Variables {
    if !is_gang(assignment) {
        return Variables::new();
    }
    let first_node = assignment.member_nodes.first().map(String::as_str);
    let master_address = assignment.master_address.map(|address| address.to_string());
    let master = layout.master.or(master_address.as_deref()).or(first_node);
    let master = master.unwrap_or_default().to_owned();
    let port = rendezvous_port(assignment);
    let rank = assignment.key.member.to_string();
    let count = assignment.member_count.to_string();
    let mut variables = vec![
        // `torchrun` reads its flags from `PET_*` and starts one process per GPU.
        ("PET_NODE_RANK", rank.clone()),
        ("PET_NNODES", count.clone()),
        ("PET_MASTER_ADDR", master.clone()),
        ("PET_MASTER_PORT", port.to_string()),
        ("NODE_RANK", rank.clone()),
        ("RANK", rank),
        ("WORLD_SIZE", count),
        ("MASTER_ADDR", master),
        ("MASTER_PORT", port.to_string()),
    ];
    // With at most one device there is a single process per node.
    if assignment.devices.len() <= 1 {
        variables.push(("LOCAL_RANK", "0".to_owned()));
    }
    variables
}
