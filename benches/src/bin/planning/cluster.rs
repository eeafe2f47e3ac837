//! A simulated cluster of 200 teams with GPU quotas, borrowing limits and a GPU memory cap for `bert*` models. The
//! teams take turns to submit a mix of fractional, single-GPU, two-GPU, full-node and four-node runs.

use anyhow::Context as _;
use coordinator_admission::quotas::UsageLimits;
use coordinator_core::commands::{self, Command, Entry, QuotaChange, RankReport};
use coordinator_core::runs::{EndKind, RankEnd};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::{Plan, Planner};
use platform_benches::{GPUS_PER_NODE, node, spec};
use platform_spec::{PoolName, RankKey, RankPhase, RunId, TenantName, UserName, WorkloadSpec};
use std::time::Duration;

pub const DEPARTMENTS: usize = 20;
pub const TEAMS: usize = 200;

pub struct Cluster {
    pub state: State,
    pub planner: Planner,
    /// Template for all run specs. It requests no resources.
    pub base_spec: WorkloadSpec,
    /// Time limits to assign to runs in turn, or empty for none. A team's identical runs get the same limit.
    pub limits_ms: &'static [u64],
    /// Number of people in each team, who submit in turn.
    users_per_team: usize,
    now_us: u64,
}

impl Cluster {
    /// With more than 0 `users`, every team has a per-user limit and fair share among its users.
    pub fn new(nodes: usize, users: usize) -> anyhow::Result<Self> {
        let mut cluster = Self {
            state: State::default(),
            planner: Planner::default(),
            base_spec: spec()?,
            limits_ms: &[],
            users_per_team: users.div_ceil(TEAMS),
            now_us: 1,
        };
        for number in 0..nodes {
            cluster.apply(Command::RegisterNode(commands::RegisterNode {
                description: Box::new(node(number)?),
            }))?;
        }
        let per_team = nodes as u64 * u64::from(GPUS_PER_NODE) * 1000 / TEAMS as u64;
        for department in 0..DEPARTMENTS {
            let name = format!("department-{department}");
            cluster.tenant(&name, None, per_team * (TEAMS / DEPARTMENTS) as u64)?;
        }
        for team in 0..TEAMS {
            let department = format!("department-{}", team % DEPARTMENTS);
            cluster.tenant(&format!("team-{team}"), Some(&department), per_team)?;
            cluster.limit_users(&format!("team-{team}"), per_team)?;
        }
        let mut policy = cluster.state.policy().clone();
        policy
            .gpu_memory_caps_mib
            .insert("bert*".to_owned(), 40_960);
        cluster.apply(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }))?;
        Ok(cluster)
    }

    pub fn apply(&mut self, command: Command) -> anyhow::Result<Vec<Event>> {
        let entry = Entry {
            stamp_us: self.now_us,
            actor: "bench".to_owned(),
            idempotency_key: None,
            command,
        };
        let events = self.state.apply(self.state.index() + 1, &entry);
        for event in &events {
            if let Event::Rejected { refusal: rejection } = event {
                anyhow::bail!("command rejected: {}", rejection.message);
            }
        }
        // Nothing reads the state's outbox in this benchmark, so acknowledge its events to free their memory.
        let through = self.state.outbox_sequence();
        let entry = Entry {
            stamp_us: self.now_us,
            actor: "bench".to_owned(),
            idempotency_key: None,
            command: Command::AcknowledgeOutbox(commands::AcknowledgeOutbox { through }),
        };
        self.state.apply(self.state.index() + 1, &entry);
        Ok(events)
    }

    fn tenant(&mut self, name: &str, parent: Option<&str>, milli: u64) -> anyhow::Result<()> {
        let tenant = TenantName::new(name)?;
        self.apply(Command::CreateTenant(commands::CreateTenant {
            tenant: tenant.clone(),
            parent: parent.map(TenantName::new).transpose()?,
            weight: None,
        }))?;
        self.apply(Command::SetQuota(QuotaChange {
            tenant,
            pool: PoolName::default_pool(),
            model: None,
            gpu_milli: Some(milli),
            limit_milli: Some(3 * milli),
            lend_milli: None,
        }))?;
        Ok(())
    }

    /// Limits each person to twice an equal share of the quota, but to no less than the largest run.
    fn limit_users(&mut self, team: &str, quota_milli: u64) -> anyhow::Result<()> {
        let Some(share_milli) = quota_milli.checked_div(self.users_per_team as u64) else {
            return Ok(());
        };
        self.apply(Command::SetUsageLimits(commands::SetUsageLimits {
            tenant: TenantName::new(team)?,
            pool: PoolName::default_pool(),
            limits: UsageLimits {
                per_user_gpu_milli: Some((2 * share_milli).max(32_000)),
                user_fair_share: true,
                ..UsageLimits::default()
            },
        }))?;
        Ok(())
    }

    /// Submits a run. `number` selects its GPU request from a repeating mix.
    pub fn submit(&mut self, number: usize) -> anyhow::Result<()> {
        let (gpus, share, ranks) = match number % 16 {
            0 => (Some(8), None, 4),
            1 | 2 => (Some(8), None, 1),
            3..6 => (Some(2), None, 1),
            6..11 => (Some(1), None, 1),
            _ => (None, Some(500), 1),
        };
        let workload = WorkloadSpec {
            gpus,
            gpu_share_milli: share,
            nodes: ranks,
            model: (number % 4 == 3).then(|| "bert-base".to_owned()),
            time_limit_ms: number
                .checked_rem(self.limits_ms.len())
                .map(|index| self.limits_ms[index]),
            ..self.base_spec.clone()
        };
        let tenant = TenantName::new(&format!("team-{}", number % TEAMS))?;
        match number.checked_rem(TEAMS * self.users_per_team) {
            Some(user) => self.submit_as(workload, tenant, &format!("user-{user}"))?,
            None => self.submit_spec(workload, tenant)?,
        };
        Ok(())
    }

    pub fn submit_spec(&mut self, spec: WorkloadSpec, tenant: TenantName) -> anyhow::Result<RunId> {
        self.submit_as(spec, tenant, "bench")
    }

    fn submit_as(
        &mut self,
        spec: WorkloadSpec,
        tenant: TenantName,
        user: &str,
    ) -> anyhow::Result<RunId> {
        let events = self.apply(Command::Submit(commands::Submit {
            spec: Box::new(WorkloadSpec {
                tenant: Some(tenant.clone()),
                ..spec
            }),
            tenant,
            user: UserName::new(user)?,
            role: None,
        }))?;
        match events.first() {
            Some(Event::RunQueued { run, .. }) => Ok(*run),
            _ => anyhow::bail!("the run was not queued"),
        }
    }

    /// Schedules queued runs until no more fit. Returns the number of placements, the CPU time spent computing
    /// non-empty plans, and the CPU time spent applying those plans.
    pub fn fill(&mut self) -> anyhow::Result<(usize, Duration, Duration)> {
        let (mut decisions, mut planned, mut applied) = (0, Duration::ZERO, Duration::ZERO);
        loop {
            let started = ThreadCpuTime::now();
            let Plan { placements, .. } = plan(&mut self.planner, &self.state, self.now_us);
            let elapsed = started.elapsed();
            if placements.is_empty() {
                return Ok((decisions, planned, applied));
            }
            planned += elapsed;
            decisions += placements.len();
            let started = ThreadCpuTime::now();
            self.apply(Command::Place(commands::Place { placements }))?;
            applied += started.elapsed();
        }
    }

    pub fn advance_time(&mut self, elapsed_us: u64) {
        self.now_us += elapsed_us;
    }

    pub fn start_placed_runs(&mut self) -> anyhow::Result<()> {
        let placed: Vec<RunId> = self.state.active_runs().map(|run| run.id).collect();
        for run in placed {
            self.report(run, RankPhase::Running)?;
        }
        Ok(())
    }

    fn active_single_gpu_run(&self) -> anyhow::Result<RunId> {
        self.state
            .active_runs()
            .find(|run| run.spec.gpus == Some(1))
            .map(|run| run.id)
            .context("no single-GPU run is active")
    }

    /// Reports `phase` for every rank of the run.
    fn report(&mut self, run: RunId, phase: RankPhase) -> anyhow::Result<()> {
        let run = self.state.runs().get(&run).context("run not found")?;
        let attempt = run.last_attempt().context("the run has no attempt")?;
        let reports: Vec<_> = (0_u32..)
            .zip(&attempt.members)
            .map(|(member, at)| {
                let report = RankReport {
                    key: RankKey {
                        run: run.id,
                        attempt: attempt.number,
                        member,
                    },
                    epoch: attempt.epoch,
                    phase,
                    detail: None,
                    end: (phase == RankPhase::Ended).then(|| RankEnd {
                        kind: EndKind::Exited { code: 0 },
                        message: String::new(),
                    }),
                    enforcement: None,
                    checkpointed_us: None,
                    endpoint: None,
                    held_us: None,
                };
                (at.node.clone(), report)
            })
            .collect();
        for (node, report) in reports {
            self.apply(Command::Report(commands::Report {
                node,
                members: vec![report],
            }))?;
        }
        Ok(())
    }

    /// Ends a single-GPU run and replans. Returns the planning CPU time and the number of reservations in the plan.
    pub fn end_run_with_reservations(&mut self) -> anyhow::Result<(Duration, usize)> {
        let run = self.active_single_gpu_run()?;
        self.report(run, RankPhase::Ended)?;
        let started = ThreadCpuTime::now();
        let Plan {
            placements,
            reservations,
            ..
        } = plan(&mut self.planner, &self.state, self.now_us);
        let elapsed = started.elapsed();
        self.apply(Command::Place(commands::Place { placements }))?;
        Ok((elapsed, reservations.len()))
    }

    /// Ends a single-GPU run. Returns the CPU time of the plan that reassigns the GPU, and of the following empty plan.
    pub fn end_run(&mut self) -> anyhow::Result<(Duration, Duration)> {
        let run = self.active_single_gpu_run()?;
        self.report(run, RankPhase::Ended)?;
        let started = ThreadCpuTime::now();
        let Plan { placements, .. } = plan(&mut self.planner, &self.state, self.now_us);
        let first = started.elapsed();
        anyhow::ensure!(!placements.is_empty(), "the freed GPU was not reassigned");
        self.apply(Command::Place(commands::Place { placements }))?;
        let started = ThreadCpuTime::now();
        let after = plan(&mut self.planner, &self.state, self.now_us);
        let second = started.elapsed();
        anyhow::ensure!(after.is_empty(), "the second plan should be empty");
        Ok((first, second))
    }

    pub fn cancel(&mut self, run: RunId) -> anyhow::Result<()> {
        self.apply(Command::Cancel(commands::Cancel { run, reason: None }))?;
        Ok(())
    }

    // Never inline this function: `benches/planning_instructions` finds it by name to count its instructions.
    #[inline(never)]
    pub fn plan(&mut self) -> Plan {
        plan(&mut self.planner, &self.state, self.now_us)
    }
}

/// CPU time of the current thread, which is independent of other load on the machine.
#[derive(Clone, Copy)]
pub struct ThreadCpuTime(Duration);

impl ThreadCpuTime {
    pub fn now() -> Self {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        Self(Duration::new(
            u64::try_from(time.tv_sec).unwrap_or(0),
            u32::try_from(time.tv_nsec).unwrap_or(0),
        ))
    }

    pub fn elapsed(self) -> Duration {
        Self::now().0.saturating_sub(self.0)
    }
}

/// Calls the planner. All calls go through here, so that the planner's CPU instructions can be counted separately.
#[inline(never)]
fn plan(planner: &mut Planner, state: &State, now_us: u64) -> Plan {
    planner.plan(state, now_us)
}
