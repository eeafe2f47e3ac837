//! The indices under which CUDA finds this node's GPUs with `CUDA_DEVICE_ORDER=PCI_BUS_ID`.
//!
//! CUDA numbers only the GPUs that it can use. While any GPU is missing, unresponsive or in MIG mode, an index could
//! select another run's GPU, so no indices are provided.

use super::{DeviceCondition, Sample};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The CUDA index of each GPU. Clones share the state that each telemetry sample updates.
#[derive(Debug, Clone, Default)]
pub struct CudaIndices {
    by_uuid: BTreeMap<String, u32>,
    is_uncertain: Arc<AtomicBool>,
}

impl CudaIndices {
    pub(crate) fn new(by_uuid: BTreeMap<String, u32>) -> Self {
        Self {
            by_uuid,
            is_uncertain: Arc::default(),
        }
    }

    pub(crate) fn update(&self, sample: &Sample) {
        let mut devices = sample.devices.iter();
        let is_uncertain = devices.any(|device| device.condition != DeviceCondition::Responsive);
        self.is_uncertain.store(is_uncertain, Ordering::Relaxed);
    }

    /// Returns the GPU's CUDA index, or `None` if only its UUID identifies it reliably.
    pub fn get(&self, uuid: &str) -> Option<u32> {
        let is_uncertain = self.is_uncertain.load(Ordering::Relaxed);
        self.by_uuid.get(uuid).copied().filter(|_| !is_uncertain)
    }
}
