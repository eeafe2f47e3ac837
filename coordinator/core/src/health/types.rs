//! Node and device faults, and the responses to them, such as quarantine.
//!
//! Agents only report faults. The coordinator chooses the response from the policy, so that responses are the same on
//! every node, survive agent restarts and are audited.

use platform_spec::{DeviceId, Fault, FaultResponse, HealthPolicy};
use serde::{Deserialize, Serialize};

/// A fault and the response to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownFault {
    /// The fault as first reported.
    pub fault: Fault,
    pub response: FaultResponse,
    /// The node's boot ID when the fault was seen, since a reboot may fix it. `None` for a manual quarantine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
    /// Whether an operator returned the device to service although its agent still reports the fault.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_released: bool,
}

impl KnownFault {
    /// Whether the fault blocks new placements on its node or device.
    pub fn blocks_placement(&self) -> bool {
        !self.is_released
            && matches!(
                self.response,
                FaultResponse::Avoid | FaultResponse::Quarantine
            )
    }

    pub fn affects(&self, device: &DeviceId) -> bool {
        self.fault.device.as_ref() == Some(device)
    }

    pub fn describe(&self) -> String {
        match &self.fault.device {
            Some(device) => format!("{device}: {}", self.fault.words),
            None => self.fault.words.clone(),
        }
    }

    pub fn is_same_fault(&self, fault: &Fault) -> bool {
        self.fault.name == fault.name && self.fault.device == fault.device
    }

    /// Whether the fault persists after the agent stops reporting it.
    fn is_sticky(&self, boot_id: &str) -> bool {
        self.response == FaultResponse::Quarantine
            && !self.is_released
            && self.boot_id.as_deref().is_none_or(|seen| seen == boot_id)
    }
}

/// Maximum faults per node, enough for several per device.
pub const MAX_FAULTS: usize = 1024;

/// Merges an agent's report into the known faults. Ignores changes that affect only a fault's message.
pub fn merge_faults(
    known: &[KnownFault],
    seen: &[Fault],
    policy: &HealthPolicy,
    boot_id: &str,
) -> Vec<KnownFault> {
    let current = seen.iter().filter_map(|fault| {
        let before = known.iter().find(|known| known.is_same_fault(fault));
        let retained = before.filter(|before| {
            (before.is_released && before.fault.since_us == fault.since_us)
                || before.is_sticky(boot_id)
        });
        // Store when each fault last occurred, so that this occurrence does not look new once the quarantine is
        // lifted.
        let newest = |before: &KnownFault| {
            let mut known = before.clone();
            if fault.needs_reset {
                known.fault.since_us = fault.since_us;
            }
            known
        };
        if let Some(before) = retained {
            return Some(newest(before));
        }
        let response = policy.response(fault);
        let same = before.filter(|before| {
            !before.is_released
                && before.response == response
                && before.boot_id.as_deref() == Some(boot_id)
        });
        let fresh = || KnownFault {
            fault: fault.clone(),
            response,
            boot_id: Some(boot_id.to_owned()),
            is_released: false,
        };
        (response != FaultResponse::Ignore).then(|| same.map_or_else(fresh, newest))
    });
    let is_seen = |known: &KnownFault| seen.iter().any(|fault| known.is_same_fault(fault));
    let sticky = known
        .iter()
        .filter(|known| !is_seen(known) && known.is_sticky(boot_id))
        .take(MAX_FAULTS.saturating_sub(seen.len()))
        .cloned();
    let mut after: Vec<KnownFault> = current.chain(sticky).collect();
    after.sort_by(|one, other| {
        let key = |known: &KnownFault| (known.fault.device.clone(), known.fault.name.clone());
        key(one).cmp(&key(other))
    });
    after.dedup_by(|one, other| one.is_same_fault(&other.fault));
    after
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_spec::FAILED_LAUNCHES;

    const BOOT: &str = "boot-1";

    fn fault(name: &str, since_us: u64) -> Fault {
        Fault {
            device: Some(DeviceId("GPU-1".into())),
            name: name.to_owned(),
            words: format!("{name} was seen"),
            since_us,
            needs_reset: false,
        }
    }

    fn merge(known: &[KnownFault], seen: &[Fault], boot_id: &str) -> Vec<KnownFault> {
        merge_faults(known, seen, &HealthPolicy::default(), boot_id)
    }

    #[test]
    fn most_specific_rule_decides_fault_response_and_default_is_notify() {
        use platform_spec::FaultResponse::{Avoid, Cordon, Ignore, Notify, Quarantine};
        let mut policy = HealthPolicy::default();
        policy.responses.insert("xid-14*".to_owned(), Avoid);
        for (name, expected) in [
            ("xid-79", Quarantine),
            ("xid-31", Ignore),
            ("xid-63", Notify),
            ("xid-144", Avoid),
            ("never-heard-of", Notify),
            (FAILED_LAUNCHES, Avoid),
        ] {
            assert_eq!(policy.response(&fault(name, 1)), expected, "{name}");
        }
        let broken = |name| Fault {
            needs_reset: true,
            ..fault(name, 1)
        };
        assert_eq!(policy.response(&broken("xid-143")), Quarantine);
        policy.responses.insert("xid-143".to_owned(), Notify);
        assert_eq!(policy.response(&broken("xid-143")), Notify);
        policy.responses.insert("xid-*".to_owned(), Cordon);
        assert_eq!(policy.response(&broken("xid-158")), Cordon);
        let node_fault = Fault {
            device: None,
            ..fault("xid-79", 1)
        };
        assert_eq!(policy.response(&node_fault), Cordon);
    }

    #[test]
    fn fault_clears_when_no_longer_reported_but_quarantine_lasts_until_reboot() {
        let known = merge(&[], &[fault("xid-79", 5), fault("off-platform", 5)], BOOT);
        assert_eq!(known.len(), 2);
        assert!(known.iter().all(KnownFault::blocks_placement));
        let later = merge(&known, &[], BOOT);
        assert_eq!(later.len(), 1, "{later:?}");
        assert_eq!(later[0].fault.name, "xid-79");
        assert_eq!(merge(&later, &[], "boot-2"), []);
        // If the fault recurs after a reboot, the device is quarantined again.
        let again = merge(&later, &[fault("xid-79", 9)], "boot-2");
        assert!(again[0].blocks_placement());
        assert_eq!(merge(&again, &[], "boot-2"), again);
    }

    #[test]
    fn device_taken_out_of_quarantine_stays_usable_until_fault_recurs() {
        let mut known = merge(&[], &[fault("xid-79", 5)], BOOT);
        known[0].is_released = true;
        assert!(!known[0].blocks_placement());
        assert_eq!(merge(&known, &[fault("xid-79", 5)], BOOT), known);
        let again = merge(&known, &[fault("xid-79", 6)], BOOT);
        assert!(again[0].blocks_placement());
        assert_eq!(merge(&known, &[], BOOT), []);
    }

    #[test]
    fn lifting_quarantine_covers_all_earlier_occurrences_of_fault() {
        let broken = |since_us| Fault {
            needs_reset: true,
            ..fault("xid-79", since_us)
        };
        let known = merge(&[], &[broken(5)], BOOT);
        let mut known = merge(&known, &[broken(9)], BOOT);
        known[0].is_released = true;
        assert_eq!(merge(&known, &[broken(9)], BOOT), known);
        assert!(merge(&known, &[broken(12)], BOOT)[0].blocks_placement());
    }

    #[test]
    fn fault_list_is_bounded_across_reports() {
        let mut known = Vec::new();
        for round in 0..3 {
            let seen = (0..MAX_FAULTS).map(|number| Fault {
                device: Some(DeviceId(format!("GPU-{round}-{number}").into())),
                ..fault("xid-79", 1)
            });
            known = merge(&known, &seen.collect::<Vec<_>>(), BOOT);
            assert_eq!(known.len(), MAX_FAULTS);
        }
    }

    #[test]
    fn known_fault_is_updated_when_policy_changes_but_not_when_only_its_message_does() {
        let known = merge(&[], &[fault("disk-full", 5)], BOOT);
        let reworded = Fault {
            words: "97 % are used".to_owned(),
            ..fault("disk-full", 5)
        };
        assert_eq!(merge(&known, std::slice::from_ref(&reworded), BOOT), known);
        let mut policy = HealthPolicy::default();
        let rule = ("disk-full".to_owned(), FaultResponse::Ignore);
        policy.responses.extend([rule]);
        assert_eq!(merge_faults(&known, &[reworded], &policy, BOOT), []);
    }
}
