//! What a person does about errors of a device. Those of critical errors (XID) are NVIDIA's catalogue's
//! (<https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html>).

pub(super) const RESTART: &str =
    "restart the node; if it happens again, the device or its slot is broken";
pub(super) const REPLACE: &str = "replace the device";
const WAIT: &str = "nothing is to be done unless it happens again: then replace the device";
pub(super) const LOOK_UP: &str = "NVIDIA's catalogue of XID errors says what to do";

/// What a person does about an error of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    Reset,
    Restart,
    Wait,
}

impl Remedy {
    /// What the driver itself asks for, by `nvmlDeviceGpuRecoveryAction_t` of nvml.h.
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

/// Nobody may have the board open meanwhile. With a lease of 30 s, what runs on the others is stopped 20 s after the agent at
/// the earliest, and an agent may need half of that to start.
pub(super) fn reset_instructions(board: &str) -> String {
    format!(
        "reset it (nvidia-smi --gpu-reset -i {board}, with platform-agent stopped: drain the node before, or start it again \
         within 10 s) or restart the node"
    )
}

/// Errors of a device itself, whatever ran there.
pub(super) const FATAL_XIDS: [(u64, &str, Remedy); 17] = {
    use Remedy::{Reset, Restart, Wait};
    [
        (46, "it stopped working", Reset),
        (48, "its memory has errors that cannot be mended", Reset),
        (62, "its controller halted", Reset),
        (64, "a row of its memory could not be replaced", Reset),
        (79, "it fell off the bus", Restart),
        (94, "an error of its memory ended the program there", Wait),
        (
            95,
            "errors of its memory reached more than one program",
            Reset,
        ),
        (109, "it could not be taken from a program", Reset),
        (110, "its own guard saw a fault", Reset),
        (119, "its own processor does not answer", Reset),
        (120, "its own processor failed", Reset),
        (136, "an NVLink of it could not be trained", Reset),
        (140, "its memory had errors that nothing mended", Reset),
        (143, "it could not be started", Reset),
        (155, "its NVLinks had an error", Reset),
        (
            156,
            "a part of it that is broken waits to be replaced by a spare one",
            Reset,
        ),
        (158, "it does not answer in time", Reset),
    ]
};
