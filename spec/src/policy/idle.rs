//! Devices that are granted and not used: since when, what the policy does about it, and who says that it
//! is right so.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What happens to a run whose devices idle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdlePolicy {
    /// A device is idle while its compute is used less than this, in percent, on average.
    pub below_percent: u32,
    /// From when all devices of a run idle until its owner is warned, in milliseconds; absent: nobody is
    /// warned or stopped.
    pub warn_after_ms: Option<u64>,
    /// From when they idle until the run is stopped, in milliseconds; absent: it is not. Longer than
    /// the wait for the warning, for nobody is stopped unwarned.
    pub stop_after_ms: Option<u64>,
    /// The longest that one justification holds, in milliseconds.
    pub longest_justification_ms: u64,
}

impl Default for IdlePolicy {
    /// Half an hour passes over a meal; after two hours nobody comes back to it today. One reading of a
    /// hundred percent in twenty is still use, so less than one in twenty is none. Who justifies does
    /// so for a day's experiment, and again tomorrow.
    fn default() -> Self {
        Self {
            below_percent: 5,
            warn_after_ms: Some(30 * 60 * 1000),
            stop_after_ms: Some(120 * 60 * 1000),
            longest_justification_ms: 24 * 3_600 * 1000,
        }
    }
}

/// That every device of an attempt idles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idleness {
    /// Since when, without a gap in the readings.
    pub since_us: u64,
    /// When a reading last said so. What nobody has read is not counted against a run.
    pub seen_until_us: u64,
    /// When its owner was warned.
    pub warned_us: Option<u64>,
}

/// Reason why the GPUs of a run may be idle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JustificationView")]
pub struct Justification {
    /// Who gave the reason, for example `user:ana@nlp`.
    pub by: String,
    /// The reason.
    pub reason: String,
    /// When it was given.
    pub at_us: u64,
    /// Until when the GPUs may be idle.
    pub until_us: u64,
}

/// What is due of a run whose devices idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdleAction {
    /// Its owner is to be warned.
    Warn,
    /// It is to be stopped.
    Stop,
}

impl IdlePolicy {
    /// When a run that idles is stopped if nothing changes; `None`: it has not been warned, or the
    /// policy stops nobody. Between its warning and its stop lies at least what lies between the two in
    /// the policy, also where the policy was changed or the warning came late.
    pub fn stop_at_us(
        &self,
        idle: &Idleness,
        justification: Option<&Justification>,
    ) -> Option<u64> {
        let (warn_ms, stop_ms) = (self.warn_after_ms?, self.stop_after_ms?);
        let notice_us = stop_ms.saturating_sub(warn_ms).saturating_mul(1000);
        let by_idleness = idle.since_us.saturating_add(stop_ms.saturating_mul(1000));
        let by_warning = idle.warned_us?.saturating_add(notice_us);
        let justified_us = justification.map_or(0, |justification| justification.until_us);
        Some(by_idleness.max(by_warning).max(justified_us))
    }

    /// What is due by what was last seen, and by nothing that was not seen.
    pub fn due_action(
        &self,
        idle: &Idleness,
        justification: Option<&Justification>,
    ) -> Option<IdleAction> {
        let warn_us = self.warn_after_ms?.saturating_mul(1000);
        if idle.warned_us.is_none() {
            let due_us = idle.since_us.saturating_add(warn_us);
            return (idle.seen_until_us >= due_us).then_some(IdleAction::Warn);
        }
        let stop_at_us = self.stop_at_us(idle, justification)?;
        (idle.seen_until_us >= stop_at_us).then_some(IdleAction::Stop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_US: u64 = 60 * 1_000_000;

    fn idle(seen_minutes: u64, warned_minutes: Option<u64>) -> Idleness {
        Idleness {
            since_us: 0,
            seen_until_us: seen_minutes * MINUTE_US,
            warned_us: warned_minutes.map(|minutes| minutes * MINUTE_US),
        }
    }

    fn justified_until(minutes: u64) -> Justification {
        Justification {
            by: "user:ana".to_owned(),
            reason: "a demonstration".to_owned(),
            at_us: 0,
            until_us: minutes * MINUTE_US,
        }
    }

    #[test]
    fn idle_run_stops_only_after_warning_and_notice_period() {
        let policy = IdlePolicy::default();
        let justified = justified_until(300);
        let table = [
            ("just begun", idle(29, None), None, None),
            ("half an hour", idle(30, None), None, Some(IdleAction::Warn)),
            (
                "unwarned for hours",
                idle(500, None),
                None,
                Some(IdleAction::Warn),
            ),
            ("warned", idle(119, Some(30)), None, None),
            (
                "two hours",
                idle(120, Some(30)),
                None,
                Some(IdleAction::Stop),
            ),
            ("warned late", idle(120, Some(100)), None, None),
            (
                "its notice over",
                idle(190, Some(100)),
                None,
                Some(IdleAction::Stop),
            ),
            ("justified", idle(120, Some(30)), Some(&justified), None),
            (
                "no longer",
                idle(300, Some(30)),
                Some(&justified),
                Some(IdleAction::Stop),
            ),
        ];
        for (case, idle, justification, expected) in table {
            assert_eq!(policy.due_action(&idle, justification), expected, "{case}");
        }
    }

    #[test]
    fn unset_thresholds_disable_stopping_and_warning() {
        let warns = IdlePolicy {
            stop_after_ms: None,
            ..IdlePolicy::default()
        };
        assert_eq!(
            warns.due_action(&idle(30, None), None),
            Some(IdleAction::Warn)
        );
        assert_eq!(warns.due_action(&idle(9_999, Some(30)), None), None);
        let off = IdlePolicy {
            warn_after_ms: None,
            ..IdlePolicy::default()
        };
        assert_eq!(off.due_action(&idle(9_999, None), None), None);
        assert_eq!(off.due_action(&idle(9_999, Some(30)), None), None);
    }
}
