//! Causes and remedies for GPUs that the driver lists but runs cannot use.

use nvml_wrapper::error::NvmlError;
use serde::{Deserialize, Serialize};

/// Advice for a GPU that has fallen off the bus. `health` gives the same advice if that happens after start-up.
const RESTART: &str = "restart the node; if it happens again, the device or its slot is broken";

/// An installed GPU that runs cannot use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnusableGpu {
    /// Description of the GPU and its problem.
    pub what: String,
    pub remedy: String,
}

impl UnusableGpu {
    fn new(what: String, remedy: impl Into<String>) -> Self {
        Self {
            what,
            remedy: remedy.into(),
        }
    }

    /// Describes the error from opening GPU `number`.
    pub(crate) fn from_error(number: u32, error: &NvmlError) -> Self {
        match error {
            NvmlError::GpuLost => {
                Self::new(format!("GPU {number} has fallen off the bus"), RESTART)
            }
            // Omit the GPU number, so that the message appears once rather than once per GPU.
            NvmlError::FailedToLoadSymbol(_) | NvmlError::FunctionNotFound => Self::new(
                "the driver is too old to report GPU memory".to_owned(),
                "install driver 510 or later",
            ),
            NvmlError::NoPermission => Self::new(
                format!("failed to open GPU {number}: permission denied"),
                "start the agent as root, or check the permissions of /dev/nvidia*",
            ),
            NvmlError::InsufficientPower => Self::new(
                format!("GPU {number} has insufficient power"),
                "check that all of its power cables are connected",
            ),
            NvmlError::ResetRequired => Self::new(
                format!("GPU {number} has to be reset"),
                format!("run nvidia-smi --gpu-reset -i {number}, or restart the node"),
            ),
            NvmlError::Timeout => Self::new(
                format!("GPU {number} is not responding"),
                "see dmesg, and restart the node",
            ),
            error => Self::new(
                format!("GPU {number} cannot be used ({error})"),
                "see dmesg and nvidia-smi",
            ),
        }
    }

    pub(crate) fn mig_without_instances(number: u32) -> Self {
        Self::new(
            format!("GPU {number} is in MIG mode but has no instances"),
            format!(
                "create instances (nvidia-smi mig -i {number} -cgi PROFILE,… -C; -lgip lists profiles), or \
                 disable MIG (nvidia-smi -i {number} -mig 0)"
            ),
        )
    }
}
