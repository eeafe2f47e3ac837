//! Side effects that the agent's state machine (the core) asks the agent's I/O layer to perform.

use crate::model::{Key, Signal, StopCause};
use platform_spec::WarningSignal;

/// A side effect that the agent's I/O layer must perform for the core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Write the assignment to disk and prepare the rank, then report `Prepared` or `LaunchFailed`.
    Prepare(Key),
    /// Cancel a preparation. No response is expected.
    CancelPreparation(Key),
    /// Start a prepared rank, then report `Running` or `LaunchFailed`.
    Start(Key),
    /// Write the reason for stopping the rank to disk, then send the signal to the rank.
    Signal {
        key: Key,
        signal: Signal,
        cause: StopCause,
    },
    /// Record, then send, the signal that warns of the time limit. Once per limit, even across agent restarts.
    Warn { key: Key, signal: WarningSignal },
    /// Write the assignment's notice to the rank's log, unless it was written before an agent restart.
    WriteNotice(Key),
    /// Write the assignment's changed time limit to disk.
    RecordTimeLimit {
        key: Key,
        /// Whether a warning that was sent for the previous limit must be sent again for this one.
        warns_again: bool,
    },
    /// The rank survived SIGKILL. Report it as lost if it is stuck in the kernel.
    CheckHung(Key),
    /// The rank has ended, so its log can be uploaded.
    Ended(Key),
    /// The coordinator has recorded the rank's end. Clean up its remaining resources.
    Retire(Key),
}
