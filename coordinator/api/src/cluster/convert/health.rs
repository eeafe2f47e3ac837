//! Faults of nodes and devices, and what the policy does about them, between the core's types and the HTTP types.

use crate::server::ApiError;
use coordinator_admission::policy::{FAULT_NAMES, FaultResponse, HealthPolicy, names_a_fault};
use coordinator_core::health::KnownFault;
use coordinator_core::nodes::Node;
use platform_proto::http::FaultView;
use platform_spec::DeviceId;
use std::collections::BTreeMap;

/// A fault as clients read it.
pub fn fault_view(node: &Node, known: &KnownFault) -> FaultView {
    let mut devices = node.description.devices.iter();
    let response = if known.is_released {
        "released"
    } else {
        known.response.as_str()
    };
    FaultView {
        device_index: devices
            .find(|device| known.is_of(&device.id))
            .map(|device| device.index),
        device: known.fault.device.as_ref().map(ToString::to_string),
        name: known.fault.name.clone(),
        words: known.fault.words.clone(),
        response: response.to_owned(),
        since_us: known.fault.since_us,
    }
}

/// What is done about which fault, as clients read it.
pub fn responses_view(policy: &HealthPolicy) -> BTreeMap<String, String> {
    let responses = policy.responses.iter();
    responses
        .map(|(fault, response)| (fault.clone(), response.as_str().to_owned()))
        .collect()
}

/// The same as a client sent it.
pub fn policy_from_http(
    responses: BTreeMap<String, String>,
    before: &HealthPolicy,
) -> Result<HealthPolicy, ApiError> {
    let mut unknown = responses.keys().filter(|fault| !names_a_fault(fault));
    // What an earlier version took stays until somebody removes it.
    if let Some(fault) = unknown.find(|fault| !before.responses.contains_key(*fault)) {
        return Err(ApiError::invalid(format!("{fault:?} names no fault"))
            .allowed(format!("{}, xid-N, or prefix*", FAULT_NAMES.join(", "))));
    }
    let read = |(fault, response): (String, String)| match FaultResponse::parse(&response) {
        Some(response) => Ok((fault, response)),
        None => Err(ApiError::invalid(format!(
            "{response:?} is nothing that is done about {fault}"
        ))
        .allowed(FaultResponse::ALL.map(FaultResponse::as_str).join(", "))),
    };
    let responses = responses.into_iter().map(read).collect::<Result<_, _>>()?;
    Ok(HealthPolicy { responses })
}

/// A device of a node by its index there or its id; what names none is passed on as an id, to be refused with those
/// that there are.
pub fn device_named(node: &Node, text: &str) -> DeviceId {
    let index = text.parse::<u32>().ok();
    let mut devices = node.description.devices.iter();
    let by_index = devices.find(|device| Some(device.index) == index);
    by_index.map_or_else(|| DeviceId(text.into()), |device| device.id.clone())
}
