//! The explanation of a wait, and its category.

/// What kind of thing a run waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitKind {
    /// It does not wait.
    NotWaiting,
    /// It waits for other runs or for a later time, not for devices.
    Held,
    /// It would borrow: it may not be preempted, or what is idle is not lent.
    OverQuota,
    /// Its tenant, or one above it, holds all that its limit allows.
    OverLimit,
    /// A budget that it draws on is spent, and starts no run.
    OverBudget,
    /// Runs of its model hold all the GPU memory that the policy gives them in sum.
    OverCap,
    /// Others are being stopped for it.
    WaitingForPreempted,
    /// No node has joined yet, or none that has could ever hold it.
    WaitingForNodes,
    /// No set of nodes has room now.
    WaitingForCapacity,
    /// Some, but too few, nodes have room for its members.
    WaitingForGang,
    /// Room is there, and kept for a run that has waited for longer.
    WaitingForReserved,
    /// Room is there: the next plan takes it.
    NextPlan,
}

impl WaitKind {
    /// As the API says it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotWaiting => "not-waiting",
            Self::Held => "held",
            Self::OverQuota => "over-quota",
            Self::OverLimit => "over-limit",
            Self::OverBudget => "over-budget",
            Self::OverCap => "over-cap",
            Self::WaitingForPreempted => "waiting-for-preempted",
            Self::WaitingForNodes => "waiting-for-nodes",
            Self::WaitingForCapacity => "waiting-for-capacity",
            Self::WaitingForGang => "waiting-for-gang",
            Self::WaitingForReserved => "waiting-for-reserved",
            Self::NextPlan => "next-plan",
        }
    }
}

/// Why a run waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitReason {
    /// What kind of thing it waits for.
    pub tier: WaitKind,
    /// In one sentence.
    pub summary: String,
    /// `3 of 4 nodes: model mismatch`.
    pub reasons: Vec<String>,
    /// What to do next.
    pub hint: Option<String>,
}

impl WaitReason {
    /// The same, for a run that the next plans are known to leave waiting.
    pub(crate) fn unplaced(mut self) -> Self {
        if self.tier == WaitKind::NextPlan {
            self.tier = WaitKind::WaitingForCapacity;
            self.summary = "the free capacity goes to runs ahead in the queue".to_owned();
            self.hint = Some("see the queue position and suggested changes below".to_owned());
        }
        self
    }
}
