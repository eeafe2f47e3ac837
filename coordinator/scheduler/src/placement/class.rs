//! Describes a node by its total capacity (layout) and its free capacity, so that equivalent nodes can be grouped.

use std::collections::{BTreeMap, BTreeSet};

/// Index into [`Catalogue::kinds`].
pub(super) type KindId = u16;
/// Index into [`Catalogue::layouts`].
pub(super) type LayoutId = u32;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DeviceKind {
    pub model: String,
    pub memory_mib: u64,
}

/// The total capacity of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Layout {
    pub cpu_milli: u64,
    pub memory_mib: u64,
    /// Device kinds, sorted so that slot order does not affect equality.
    pub devices: Vec<KindId>,
    pub runtimes: BTreeSet<String>,
}

/// Free capacity of one device. Negative if the device is overcommitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FreeDevice {
    pub kind: KindId,
    pub share_milli: i32,
    pub memory_mib: i64,
}

/// A node's free capacity in canonical form. Nodes with equal states are ranked together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeState {
    pub layout: LayoutId,
    pub cpu_milli: i64,
    pub memory_mib: i64,
    /// Free capacity of each device, sorted so that the devices' order in the node does not affect equality.
    pub devices: Vec<FreeDevice>,
    /// The devices with their topology groups, sorted. Empty if the topology is unknown.
    pub topology: Vec<(FreeDevice, Location)>,
}

/// Interned device kinds and node layouts.
#[derive(Debug, Clone, Default)]
pub(super) struct Catalogue {
    pub kinds: Vec<DeviceKind>,
    pub layouts: Vec<Layout>,
    kind_ids: BTreeMap<DeviceKind, KindId>,
    layout_ids: BTreeMap<Layout, LayoutId>,
}

impl Catalogue {
    /// Interns a device kind. Returns `None` if IDs are exhausted.
    pub fn kind(&mut self, kind: DeviceKind) -> Option<KindId> {
        if let Some(id) = self.kind_ids.get(&kind) {
            return Some(*id);
        }
        let id = KindId::try_from(self.kinds.len()).ok()?;
        self.kinds.push(kind.clone());
        self.kind_ids.insert(kind, id);
        Some(id)
    }

    /// Interns a layout. Returns `None` if IDs are exhausted.
    pub fn layout(&mut self, layout: Layout) -> Option<LayoutId> {
        if let Some(id) = self.layout_ids.get(&layout) {
            return Some(*id);
        }
        let id = LayoutId::try_from(self.layouts.len()).ok()?;
        self.layouts.push(layout.clone());
        self.layout_ids.insert(layout, id);
        Some(id)
    }
}

/// Converts to `i64`, saturating on overflow.
pub(super) fn signed(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

/// A device's NVLink island, PCIe switch and NUMA node, renumbered so that equal topologies compare equal.
pub(super) type Location = [Option<u8>; 3];
