//! Operator remedies for GPU errors. The XID remedies follow NVIDIA's catalogue
//! (<https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html>).

pub(super) const RESTART: &str =
    "restart the node; if it happens again, the device or its slot is broken";
pub(super) const REPLACE: &str = "replace the device";
const WAIT: &str = "no action is needed; replace the device if the error recurs";
pub(super) const LOOK_UP: &str = "see NVIDIA's XID error catalogue";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    Reset,
    Restart,
    Wait,
}

impl Remedy {
    /// Converts an `nvmlDeviceGpuRecoveryAction_t` value from nvml.h.
    pub(super) fn from_recovery_action(action: f64) -> Option<Self> {
        [(1.0, Self::Reset), (2.0, Self::Restart), (4.0, Self::Reset)]
            .into_iter()
            .find_map(|(number, remedy)| (number == action).then_some(remedy))
    }

    pub(super) fn instructions(self, board: &str) -> String {
        match self {
            Self::Reset => reset_instructions(board),
            Self::Restart => RESTART.to_owned(),
            Self::Wait => WAIT.to_owned(),
        }
    }
}

/// Returns GPU reset instructions. No process may have the GPU open, so the agent must be stopped, for at most 10 s.
/// Restarting it can take another 10 s, and after 20 s without lease renewal, runs on other GPUs may be stopped.
pub(super) fn reset_instructions(board: &str) -> String {
    format!(
        "reset it (nvidia-smi --gpu-reset -i {board}, with platform-agent stopped: drain the node first, or restart the agent \
         within 10 s) or restart the node"
    )
}

/// The XIDs (NVIDIA driver error codes) that indicate a GPU fault rather than an application error.
pub(super) const FATAL_XIDS: [(u64, &str, Remedy); 17] = {
    use Remedy::{Reset, Restart, Wait};
    [
        (46, "the GPU stopped processing", Reset),
        (48, "the GPU had a double-bit ECC error", Reset),
        (62, "the GPU's microcontroller halted", Reset),
        (64, "the GPU failed to remap a memory row", Reset),
        (79, "the GPU fell off the bus", Restart),
        (
            94,
            "a GPU memory error killed the program but did not affect others",
            Wait,
        ),
        (95, "the GPU had an uncontained memory error", Reset),
        (109, "the GPU timed out on a context switch", Reset),
        (110, "the GPU had a security fault", Reset),
        (119, "the GPU System Processor (GSP) timed out", Reset),
        (120, "the GPU System Processor (GSP) failed", Reset),
        (
            136,
            "the GPU failed to initialize an NVLink connection",
            Reset,
        ),
        (140, "the GPU had an unrecovered ECC error", Reset),
        (143, "the GPU failed to initialize", Reset),
        (155, "the GPU had an NVLink error", Reset),
        (
            156,
            "the GPU has a faulty unit that has not been disabled yet",
            Reset,
        ),
        (158, "the GPU had a fatal timeout", Reset),
    ]
};
