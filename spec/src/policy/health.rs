//! Faults of nodes and devices, and the configured response to each.

use crate::{DeviceId, InvalidValue};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node or device fault reported by an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// Affected device, or `None` for a node-wide fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<DeviceId>,
    /// Fault name used in the policy: `off-bus`, `xid-79`, `disk-full`.
    pub name: String,
    /// Human-readable description and remedy.
    pub words: String,
    /// Time of first detection, by the agent's clock. A fault that recurs gets a new timestamp.
    pub since_us: u64,
    /// Whether the device is unusable until it is reset or its node is rebooted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_reset: bool,
}

/// Response to a fault, in order of increasing severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultResponse {
    /// Take no action and hide the fault.
    Ignore,
    /// Show the fault and record it in the audit log.
    Notify,
    /// Place no new runs on the device or node while the fault lasts.
    Avoid,
    /// Take the device out of service and reschedule its runs. An operator or a node reboot restores it. A node-wide
    /// fault cordons the node instead.
    Quarantine,
    /// Place no new runs on the node until an operator uncordons it.
    Cordon,
}

impl FaultResponse {
    /// All responses, least severe first.
    pub const ALL: [Self; 5] = [
        Self::Ignore,
        Self::Notify,
        Self::Avoid,
        Self::Quarantine,
        Self::Cordon,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ignore => "ignore",
            Self::Notify => "notify",
            Self::Avoid => "avoid",
            Self::Quarantine => "quarantine",
            Self::Cordon => "cordon",
        }
    }

    /// Parses the output of [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|response| response.as_str() == text)
    }
}

/// The configured response to each fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthPolicy {
    /// Responses by fault name or `prefix*` pattern.
    pub responses: BTreeMap<String, FaultResponse>,
}

/// XID errors for which NVIDIA's catalogue requires an immediate device reset or reboot
/// (<https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html>). This list has only those in the original
/// default policy. Agents flag the others with [`Fault::needs_reset`].
const FATAL_XIDS: [u32; 9] = [46, 48, 62, 64, 79, 95, 109, 119, 120];

/// XID errors that NVIDIA attributes to the application. They already surface as a failed run.
const APPLICATION_XIDS: [u32; 6] = [13, 31, 43, 45, 68, 69];

impl Default for HealthPolicy {
    fn default() -> Self {
        use FaultResponse::{Avoid, Ignore, Notify, Quarantine};
        let fatal = FATAL_XIDS.map(|xid| (format!("xid-{xid}"), Quarantine));
        let application = APPLICATION_XIDS.map(|xid| (format!("xid-{xid}"), Ignore));
        let others = [
            ("off-bus", Quarantine),
            ("remap-failed", Quarantine),
            ("xid-*", Notify),
            ("too-hot", Notify),
            ("off-platform", Avoid),
            ("disk-full", Avoid),
            ("driver", Avoid),
            ("container-toolkit", Avoid),
        ];
        let others = others.map(|(name, response)| (name.to_owned(), response));
        Self {
            responses: fatal.into_iter().chain(application).chain(others).collect(),
        }
    }
}

/// Fault names that agents report, in addition to `xid-N`.
pub const FAULT_NAMES: [&str; 15] = [
    "container-engine",
    "container-toolkit",
    "disk-full",
    "driver",
    "driver-hangs",
    "ecc",
    FAILED_LAUNCHES,
    "memory-hidden",
    "missing-devices",
    "off-bus",
    "off-platform",
    "remap-failed",
    "reset-pending",
    SILENT,
    "too-hot",
];

/// Returns whether a name or `prefix*` pattern matches at least one known fault.
pub fn matches_known_fault(pattern: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    match pattern.strip_suffix('*') {
        Some(prefix) => {
            let number = prefix.strip_prefix("xid-");
            let names = FAULT_NAMES.iter();
            names.chain([&"xid-"]).any(|name| name.starts_with(prefix))
                || number.is_some_and(is_number)
        }
        None => {
            FAULT_NAMES.contains(&pattern) || pattern.strip_prefix("xid-").is_some_and(is_number)
        }
    }
}

/// Fault name: a launch failed because of the node, and its agent requests a pause in launches.
pub const FAILED_LAUNCHES: &str = "launches";

/// Fault name: the GPU driver reports data for other devices, but none for this device.
pub const SILENT: &str = "silent";

impl HealthPolicy {
    /// Returns the response to a fault: the exact entry, else the longest `prefix*` match, else `Notify` (`Avoid` for
    /// failed launches and silent devices). Without an exact entry, a device that needs a reset gets at least
    /// `Quarantine`.
    pub fn response(&self, fault: &Fault) -> FaultResponse {
        let exact = self.responses.get(&fault.name).copied();
        let by_prefix = || {
            self.responses
                .iter()
                .filter_map(|(pattern, response)| Some((pattern.strip_suffix('*')?, response)))
                .filter(|(prefix, _)| fault.name.starts_with(prefix))
                .max_by_key(|(prefix, _)| prefix.len())
                .map(|(_, response)| *response)
        };
        let default = match fault.name.as_str() {
            FAILED_LAUNCHES | SILENT => FaultResponse::Avoid,
            _ => FaultResponse::Notify,
        };
        let fallback = || {
            let minimum = match fault.needs_reset {
                true => FaultResponse::Quarantine,
                false => FaultResponse::Ignore,
            };
            by_prefix().unwrap_or(default).max(minimum)
        };
        match exact.unwrap_or_else(fallback) {
            FaultResponse::Quarantine if fault.device.is_none() => FaultResponse::Cordon,
            response => response,
        }
    }

    pub(crate) fn to_wire(&self) -> BTreeMap<String, String> {
        let responses = self.responses.iter();
        responses
            .map(|(fault, response)| (fault.clone(), response.as_str().to_owned()))
            .collect()
    }

    pub(crate) fn from_wire(
        responses: BTreeMap<String, String>,
        current: &Self,
    ) -> Result<Self, InvalidValue> {
        let mut unknown = responses.keys().filter(|fault| !matches_known_fault(fault));
        // Allow unknown fault names that are already in the policy, because an earlier version accepted them.
        if let Some(fault) = unknown.find(|fault| !current.responses.contains_key(*fault)) {
            return Err(InvalidValue::new(format!("unknown fault {fault:?}"))
                .allowed(format!("{}, xid-N, or prefix*", FAULT_NAMES.join(", "))));
        }
        let parse = |(fault, response): (String, String)| match FaultResponse::parse(&response) {
            Some(response) => Ok((fault, response)),
            None => Err(InvalidValue::new(format!(
                "invalid response {response:?} for fault {fault}"
            ))
            .allowed(FaultResponse::ALL.map(FaultResponse::as_str).join(", "))),
        };
        let responses = responses.into_iter().map(parse).collect::<Result<_, _>>()?;
        Ok(Self { responses })
    }
}
