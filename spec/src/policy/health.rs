//! Faults of nodes and devices, and the configured response to each.

use crate::{DeviceId, InvalidValue};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Something that is wrong, as an agent sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// Which device; absent: the node as a whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<DeviceId>,
    /// What the policy calls it: `off-bus`, `xid-79`, `disk-full`.
    pub name: String,
    /// What was seen and what helps, for people.
    pub words: String,
    /// When it was first seen, by the agent's clock: one that comes back has another.
    pub since_us: u64,
    /// The device does not work again before it, or its node, has been restarted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_reset: bool,
}

/// What is done about a fault, from nothing to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultResponse {
    /// Nothing: it is not even shown.
    Ignore,
    /// It is shown and stands in the audit.
    Notify,
    /// Nothing new is placed there for as long as it lasts.
    Avoid,
    /// The device is withdrawn until an operator or a restart of the node brings it back, and whoever holds it
    /// goes on elsewhere. A node as a whole is cordoned instead.
    Quarantine,
    /// The node takes nothing new until an operator says so.
    Cordon,
}

impl FaultResponse {
    /// Every one, the mildest first.
    pub const ALL: [Self; 5] = [
        Self::Ignore,
        Self::Notify,
        Self::Avoid,
        Self::Quarantine,
        Self::Cordon,
    ];

    /// As written in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ignore => "ignore",
            Self::Notify => "notify",
            Self::Avoid => "avoid",
            Self::Quarantine => "quarantine",
            Self::Cordon => "cordon",
        }
    }

    /// Reads [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|response| response.as_str() == text)
    }
}

/// What is done about which fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthPolicy {
    /// Name of a fault, or `prefix*`, to what is done about it.
    pub responses: BTreeMap<String, FaultResponse>,
}

/// Critical errors (XID) after which NVIDIA's catalogue asks for a reset of the device or a restart at once
/// (<https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html>), as far as the first policies named them. An
/// agent says it of others itself ([`Fault::needs_reset`]).
const FATAL_XIDS: [u32; 9] = [46, 48, 62, 64, 79, 95, 109, 119, 120];

/// Those that a program brings about by itself, by the same catalogue: its own end tells of them.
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

/// What agents tell of, beside `xid-` with the number of a critical error.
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

/// Whether a fault may be called so, or at least one where this is a `prefix*`.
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

/// A launch failed by the node's own fault, and its agent asks for no other for a while.
pub const FAILED_LAUNCHES: &str = "launches";

/// A device says nothing, while the driver speaks of others.
pub const SILENT: &str = "silent";

impl HealthPolicy {
    /// What is done about a fault: its own line, else the longest `prefix*`, else it is shown. A node that asks for no
    /// launches gets none, nor does a device that is silent, and a device that needs a reset is quarantined at least,
    /// unless its own line says otherwise.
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

    /// What is done about which fault, as clients read it.
    pub(crate) fn to_wire(&self) -> BTreeMap<String, String> {
        let responses = self.responses.iter();
        responses
            .map(|(fault, response)| (fault.clone(), response.as_str().to_owned()))
            .collect()
    }

    /// The same as a client sent it.
    pub(crate) fn from_wire(
        responses: BTreeMap<String, String>,
        current: &Self,
    ) -> Result<Self, InvalidValue> {
        let mut unknown = responses.keys().filter(|fault| !matches_known_fault(fault));
        // What an earlier version took stays until somebody removes it.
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
