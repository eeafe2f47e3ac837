//! Converts node and device faults to their HTTP form.

use coordinator_core::health::KnownFault;
use coordinator_core::nodes::Node;
use platform_proto::http::FaultView;
use platform_spec::DeviceId;

pub fn fault_view(node: &Node, known: &KnownFault) -> FaultView {
    let mut devices = node.description.devices.iter();
    let response = if known.is_released {
        "released"
    } else {
        known.response.as_str()
    };
    FaultView {
        device_index: devices
            .find(|device| known.affects(&device.id))
            .map(|device| device.index),
        device: known.fault.device.as_ref().map(ToString::to_string),
        name: known.fault.name.clone(),
        words: known.fault.words.clone(),
        response: response.to_owned(),
        since_us: known.fault.since_us,
    }
}

/// Finds a device by index or ID. If none matches, returns `text` as an ID, which the caller must reject.
pub fn resolve_device(node: &Node, text: &str) -> DeviceId {
    let index = text.parse::<u32>().ok();
    let mut devices = node.description.devices.iter();
    let by_index = devices.find(|device| Some(device.index) == index);
    by_index.map_or_else(|| DeviceId(text.into()), |device| device.id.clone())
}
