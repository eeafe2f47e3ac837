//! Fixtures and tests of the runtime. Only those in `on_docker` need a Docker daemon.

mod container_spec;
mod fake_daemon;
mod on_docker;

use super::*;
use agent_core::{GrantedDevice, Intent, Workload};
use agent_runtime::RuntimeEvent;
use agent_runtime::attempt::secrets::SecretSource;
use agent_runtime::binds::{Bind, Binds};
use agent_runtime::cache::blobs::{BlobCache, BlobSource, FetchError};
use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::PathBuf;
use tokio::sync::mpsc;

const BUSYBOX: &str = "platform-test/busybox:1";

#[derive(Debug)]
struct NoBlobs;

impl BlobSource for NoBlobs {
    fn read<'a>(
        &'a self,
        sha256: &'a str,
        _sink: &'a mut (dyn FnMut(&[u8]) -> std::io::Result<()> + Send),
    ) -> BoxFuture<'a, Result<std::io::Result<()>, FetchError>> {
        Box::pin(async move { Err(FetchError::Missing(sha256.to_owned())) })
    }
}

#[derive(Debug)]
struct OneSecret;

impl SecretSource for OneSecret {
    fn secrets(
        &self,
        _: Key,
        _: u64,
    ) -> BoxFuture<'_, Result<HashMap<String, Vec<u8>>, LaunchFailure>> {
        let secrets = [("HF_TOKEN".to_owned(), b"hf_s3cret".to_vec())];
        Box::pin(async move { Ok(secrets.into()) })
    }
}

fn context(
    folder: &Path,
    binds: Binds,
) -> (Arc<NodeContext>, mpsc::UnboundedReceiver<RuntimeEvent>) {
    let (sender, events) = mpsc::unbounded_channel();
    let sdk = folder.join("sdk");
    fs::create_dir_all(sdk.join("engineersofai_platform")).unwrap();
    fs::write(sdk.join("engineersofai_platform/__init__.py"), "HERE = 1\n").unwrap();
    let blobs = BlobCache::open(folder.join("blobs"), 1 << 20, Arc::new(NoBlobs)).unwrap();
    let context = NodeContext {
        cuda_indices: agent_telemetry::CudaIndices::default(),
        events: sender,
        blobs: Arc::new(blobs),
        sdk,
        node: "rig".to_owned(),
        address: None,
        interface: None,
        devices: 0,
        binds,
        mps: None,
        secrets: Some(Arc::new(OneSecret)),
        api: None,
    };
    (Arc::new(context), events)
}

pub(crate) fn attempt(folder: &Path, run: u64, image: &str, command: &[&str]) -> Attempt {
    let key = Key {
        run,
        attempt: 1,
        member: 0,
    };
    let folder = folder.join("attempts").join(key.to_string());
    fs::create_dir_all(folder.join("spool")).unwrap();
    Attempt {
        assignment: Assignment {
            key,
            epoch: 3,
            intent: Intent::Run,
            stop_reason: String::new(),
            grace_ms: 10_000,
            stop_warning_ms: 0,
            workload: Workload {
                name: "test".to_owned(),
                command: command.iter().map(|word| (*word).to_owned()).collect(),
                image: image.to_owned(),
                environment: BTreeMap::from([("MINE".to_owned(), "yes".to_owned())]),
                ..Workload::default()
            },
            devices: Vec::new(),
            member_count: 1,
            member_nodes: vec!["rig".to_owned()],
            master_address: None,
            gang_addresses: Vec::new(),
            fence: false,
            cpu_milli: 0,
            memory_mib: 0,
            notice: String::new(),
            taken_us: None,
        },
        folder,
    }
}

#[test]
fn container_state_is_read_from_saved_file_and_proc_without_docker() {
    let attempt = tempfile::tempdir().unwrap();
    let found = || inspect_without_daemon(attempt.path()).unwrap();
    assert_eq!(found(), None);
    let gone = ContainerRecord::now("0f0f0f");
    gone.write(attempt.path()).unwrap();
    assert_eq!(found(), Some((gone.running(), None)));
    // Every cgroup file contains this string, so the host's PID 1 matches as the container's init.
    let alive = ContainerRecord::now(":/");
    alive.write(attempt.path()).unwrap();
    assert_eq!(found(), Some((alive.running(), Some(1))));
}
