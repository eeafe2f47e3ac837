//! Detects the Docker daemon's capabilities. They are queried again after a daemon restart.

use super::errors::{DAEMON_REQUEST, is_not_found, unavailable};
use super::storage::ImageStore;
use crate::toolkit;
use agent_host::crash_points::around;
use agent_runtime::attempt::LaunchFailure;
use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{NetworkInspect, SystemInfo};
use bollard::query_parameters::InspectNetworkOptions;
use std::collections::BTreeSet;
use std::time::Duration;

/// Bridge network option that sets the host interface name.
pub(crate) const BRIDGE_NAME_OPTION: &str = "com.docker.network.bridge.name";
/// Timeout for connecting to Docker. It is short so that an unresponsive daemon does not delay agent start-up.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(crate) struct Capabilities {
    /// Host CPUs in millicores, or 0 if unknown.
    pub(crate) cpu_milli: u64,
    pub(crate) memory_mib: u64,
    /// Interface name of the default bridge, if there is one.
    pub(crate) bridge: Option<String>,
    /// Whether the default bridge has IPv6 enabled.
    pub(crate) has_ipv6: bool,
    /// CDI device names. Empty if the daemon does not support CDI.
    pub(crate) cdi_devices: BTreeSet<String>,
    pub(crate) unsupported: UnsupportedLimits,
    pub(crate) store: ImageStore,
}

/// Limits that the kernel or cgroup setup does not support. Docker rejects some and silently ignores others.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UnsupportedLimits {
    pub(crate) cpu: bool,
    pub(crate) memory: bool,
    pub(crate) processes: bool,
}

pub(crate) async fn query(client: &Docker) -> Result<(Capabilities, SystemInfo), LaunchFailure> {
    let request = tokio::time::timeout(CONNECT_TIMEOUT, async {
        let _crash_point = around(DAEMON_REQUEST, "query capabilities");
        // Negotiating on a clone also updates `client`, because all clones share the API version.
        client.clone().negotiate_version().await?;
        let info = client.info().await?;
        let bridge = client
            .inspect_network("bridge", None::<InspectNetworkOptions>)
            .await;
        let link = |network: NetworkInspect| {
            let has_ipv6 = network.enable_ipv6.unwrap_or(false);
            let link = network
                .options
                .and_then(|mut options| options.remove(BRIDGE_NAME_OPTION));
            (link.unwrap_or_else(|| "docker0".to_owned()), has_ipv6)
        };
        // Only a 404 means that there is no bridge. A transient error must not change container networking.
        let bridge = match bridge {
            Ok(network) => Some(link(network)),
            Err(error) if is_not_found(&error) => None,
            Err(error) => return Err(error),
        };
        Ok::<_, Error>((info, bridge))
    });
    let timed_out = |_| {
        let seconds = CONNECT_TIMEOUT.as_secs();
        LaunchFailure::node(format!(
            "the Docker daemon on this node did not respond within {seconds} s"
        ))
    };
    let (mut info, bridge) = request.await.map_err(timed_out)?.map_err(unavailable)?;
    let listed = info.discovered_devices.take().unwrap_or_default();
    let listed = listed.into_iter();
    let listed = listed.filter(|device| device.source.as_deref() == Some("cdi"));
    let mut cdi_devices: BTreeSet<String> = listed.filter_map(|device| device.id).collect();
    let folders = info.cdi_spec_dirs.as_ref();
    let reads_cdi = folders.is_some_and(|folders| !folders.is_empty());
    if cdi_devices.is_empty() && reads_cdi {
        // Ask the NVIDIA toolkit instead, because Docker before 28.2 accepts CDI devices but does not list them.
        cdi_devices = toolkit::cdi_devices().await;
    }
    let positive = |number: Option<i64>| number.and_then(|number| u64::try_from(number).ok());
    let capabilities = Capabilities {
        cpu_milli: positive(info.ncpu).unwrap_or(0) * 1_000,
        memory_mib: positive(info.mem_total).unwrap_or(0) >> 20,
        has_ipv6: bridge.as_ref().is_some_and(|(_, has_ipv6)| *has_ipv6),
        bridge: bridge.map(|(link, _)| link),
        cdi_devices,
        unsupported: UnsupportedLimits {
            cpu: info.cpu_cfs_quota == Some(false),
            memory: info.memory_limit == Some(false),
            processes: info.pids_limit == Some(false),
        },
        store: ImageStore::from_info(&info),
    };
    Ok((capabilities, info))
}
