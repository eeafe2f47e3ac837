//! What the core has the agent's shell do.

use crate::model::{Key, Signal, StopCause};
use platform_spec::WarningSignal;

/// What the shell owes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Record the assignment, then prepare it; answer with `Prepared` or `LaunchFailed`.
    Prepare(Key),
    /// Give up a preparation; no answer is awaited.
    CancelPreparation(Key),
    /// Start what was prepared; answer with `Running` or `LaunchFailed`.
    Start(Key),
    /// Record the cause, then signal.
    Signal {
        /// Whom.
        key: Key,
        /// Which.
        signal: Signal,
        /// Why.
        cause: StopCause,
    },
    /// Record that it is warned, then signal: once for each attempt, also across a restart of the agent.
    Warn {
        /// Whom.
        key: Key,
        /// Which.
        signal: WarningSignal,
    },
    /// Write the notice of its assignment into its log, unless an agent before us has.
    WriteNotice(Key),
    /// SIGKILL does not end it: see whether it hangs in the kernel, and answer then that it is lost.
    CheckHung(Key),
    /// It ended just now, or was found ended: its log can be stored.
    Ended(Key),
    /// It ended and the coordinator knows: clean up all that is left of it.
    Retire(Key),
}
