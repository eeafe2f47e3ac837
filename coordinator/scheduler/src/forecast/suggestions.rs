//! Suggests the smallest changes to a run's request that would let it start now.
//!
//! For each setting, finds the smallest change that fits the free capacity, then confirms it by planning with the run
//! at its current queue position. Suggestions are ordered by how much of the request they give up.

use crate::backfill::Reservation;
use crate::dry_run::DryRun;
use crate::explain::{WaitKind, explain_spec, submitted_by};
use crate::plan::Plan;
use coordinator_admission::{gpus, runs};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::estimates::Change;
use platform_spec::{PoolName, RankDemand, Role, RunId, WorkloadSpec};
use std::collections::BTreeSet;

const MAX_SUGGESTIONS: usize = 3;
/// Maximum plans computed to confirm suggestions.
const MAX_PLANS: usize = 12;
/// Maximum alternative pools or device models considered.
const MAX_ALTERNATIVES: usize = 8;
/// Commonly requested GPU fractions.
const FRACTIONS_MILLI: [u32; 8] = [900, 800, 750, 600, 500, 400, 250, 100];
const MIB_IN_GIB: u64 = 1024;
const MAX_PRIORITY: i32 = 100;

struct Candidate {
    /// Fraction of the original request given up, in thousandths.
    lost_milli: u64,
    /// The setting that is changed. At most one change per setting is suggested.
    kind: Kind,
    flags: String,
    description: String,
    spec: WorkloadSpec,
}

/// The setting that a suggestion changes. Declaration order breaks ties between equally small changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Borrow,
    Pool,
    Model,
    TimeLimit,
    GpuMemory,
    Gpus,
    Nodes,
    Fraction,
    Cpus,
    Memory,
    Priority,
}

/// Returns the changes that would start the run now, smallest first. All runs that can start without a change must
/// already be placed in `dry_run`, which is returned unchanged.
pub fn suggest(mut dry_run: DryRun, run: &Run, reserved: &[Reservation]) -> (DryRun, Vec<Change>) {
    let mut candidates = candidates(dry_run.state(), run);
    candidates.extend(time_limits(dry_run.now_us(), run, reserved));
    candidates.sort_by_key(|candidate| (candidate.lost_milli, candidate.kind));
    let mut found: Vec<Change> = Vec::new();
    let mut preempting: Vec<Change> = Vec::new();
    let mut kinds = BTreeSet::new();
    let mut plans = 0;
    for candidate in candidates {
        if found.len() == MAX_SUGGESTIONS || plans == MAX_PLANS {
            break;
        }
        if kinds.contains(&candidate.kind) {
            continue;
        }
        plans += 1;
        let now_us = dry_run.now_us();
        dry_run = dry_run.with_spec(run.id, candidate.spec);
        let plan = dry_run.propose(now_us);
        let placed = plan
            .placements
            .iter()
            .any(|placement| placement.run == run.id);
        let gives_way = if placed {
            Vec::new()
        } else {
            victims(&plan, run.id)
        };
        if !placed && gives_way.is_empty() {
            continue;
        }
        kinds.insert(candidate.kind);
        let change = Change {
            flags: candidate.flags,
            words: candidate.description,
            gives_way,
        };
        // Changes that require preemption are listed last.
        if placed {
            found.push(change);
        } else {
            preempting.push(change);
        }
    }
    found.extend(preempting);
    found.truncate(MAX_SUGGESTIONS);
    (dry_run.with_spec(run.id, (*run.spec).clone()), found)
}

fn candidates(state: &State, run: &Run) -> Vec<Candidate> {
    // The suggestions are flags of `platform run`, with which nobody can submit a replica again.
    if run.spec.serving.is_some() {
        return Vec::new();
    }

    let suggester = Suggester {
        state,
        run,
        demand: state.policy().demand(&run.spec),
    };
    let mut candidates = Vec::new();
    suggester.borrow(&mut candidates);
    suggester.pools(&mut candidates);
    suggester.models(&mut candidates);
    suggester.reductions(&mut candidates);
    suggester.fractions(&mut candidates);
    suggester.priority(&mut candidates);
    candidates
}

/// Proposes time limits short enough for the run to use reserved GPUs and end before they are needed (backfill).
fn time_limits(now_us: u64, run: &Run, reserved: &[Reservation]) -> Vec<Candidate> {
    reserved
        .iter()
        .filter(|reservation| reservation.run != run.id)
        .filter_map(|reservation| Some((reservation.run, reservation.max_backfill_ms(now_us)?)))
        .map(|(other, limit_ms)| (other, limit_ms / 1000))
        .filter(|(_, limit_s)| {
            *limit_s > 0
                && run
                    .spec
                    .time_limit_ms
                    .is_none_or(|requested_ms| limit_s * 1000 < requested_ms)
        })
        .map(|(other, limit_s)| Candidate {
            // The run's real duration is unknown, so assume that a shorter time limit gives up almost nothing.
            lost_milli: 1,
            kind: Kind::TimeLimit,
            flags: format!("--time-limit {limit_s}s"),
            description: format!("short enough to use the GPUs reserved for {other}"),
            spec: WorkloadSpec {
                time_limit_ms: Some(limit_s * 1000),
                ..(*run.spec).clone()
            },
        })
        .collect()
}

struct Suggester<'a> {
    state: &'a State,
    run: &'a Run,
    demand: RankDemand,
}

impl Suggester<'_> {
    fn spec(&self) -> WorkloadSpec {
        (*self.run.spec).clone()
    }

    /// Resolves `spec` as if it were submitted. Returns `None` if the submission would be rejected.
    fn admitted(&self, spec: WorkloadSpec) -> Option<WorkloadSpec> {
        self.admitted_for(None, spec)
    }

    fn admitted_for(&self, role: Option<Role>, spec: WorkloadSpec) -> Option<WorkloadSpec> {
        let context = self.state.admission_context(&self.run.tenant).ok()?;
        runs::resolve(context.with_role(role), spec)
            .ok()
            .map(|admitted| admitted.spec)
    }

    /// Returns whether there is capacity for `spec` now, without planning and ignoring the runs ahead in the queue.
    fn has_room(&self, spec: &WorkloadSpec) -> bool {
        explain_spec(
            self.state,
            &submitted_by(spec, &self.run.user),
            &self.run.tenant,
        )
        .tier
            == WaitKind::NextPlan
    }

    fn propose(
        &self,
        candidates: &mut Vec<Candidate>,
        kind: Kind,
        lost_milli: u64,
        flags: String,
        description: String,
        spec: WorkloadSpec,
    ) {
        if self.has_room(&spec)
            && let Some(spec) = self.admitted(spec)
        {
            candidates.push(Candidate {
                lost_milli,
                kind,
                flags,
                description,
                spec,
            });
        }
    }

    fn borrow(&self, candidates: &mut Vec<Candidate>) {
        if self.run.spec.preemptible {
            return;
        }
        self.propose(
            candidates,
            Kind::Borrow,
            0,
            "leave out --no-preempt".to_owned(),
            "allows borrowing idle quota, but the run may be preempted".to_owned(),
            WorkloadSpec {
                preemptible: true,
                ..self.spec()
            },
        );
    }

    fn pools(&self, candidates: &mut Vec<Candidate>) {
        let others: Vec<&PoolName> = self
            .state
            .pools()
            .keys()
            .filter(|pool| self.run.spec.pools().all(|named| named != *pool))
            .take(MAX_ALTERNATIVES)
            .collect();
        for pool in others {
            self.propose(
                candidates,
                Kind::Pool,
                0,
                format!("--pool {pool}"),
                format!("there is room in pool {pool}"),
                self.run.spec.in_pool(pool),
            );
        }
    }

    fn models(&self, candidates: &mut Vec<Candidate>) {
        let Some(requested) = &self.run.spec.gpu_model else {
            return;
        };
        let others: BTreeSet<&str> = self
            .state
            .nodes()
            .values()
            .filter(|node| {
                let pool = &node.description.pool;
                self.run.spec.pools().any(|named| named == pool)
            })
            .flat_map(|node| &node.description.devices)
            .map(|device| device.model.as_str())
            .filter(|model| !self.demand.accepts(model))
            .collect();
        for model in others.into_iter().take(MAX_ALTERNATIVES) {
            self.propose(
                candidates,
                Kind::Model,
                0,
                format!("--gpu-model {model}"),
                format!("instead of {requested}"),
                WorkloadSpec {
                    gpu_model: Some(model.to_owned()),
                    ..self.spec()
                },
            );
        }
    }

    /// For each resource, proposes the largest amount that fits. Also proposes half, as runs ahead may take some.
    fn reductions(&self, candidates: &mut Vec<Candidate>) {
        let spec = &self.run.spec;
        let devices = spec
            .gpu_share_milli
            .is_none()
            .then_some(spec.gpus)
            .flatten();
        let plural =
            |count: u64, one: &str| format!("{count} {one}{}", if count == 1 { "" } else { "s" });
        let each = if spec.nodes > 1 { " on each node" } else { "" };
        let amounts: [Amount<'_>; 5] = [
            (Kind::Gpus, devices.map(u64::from), &|count| Reduction {
                flags: format!("--gpus {count}"),
                description: format!(
                    "{} less{each}",
                    plural(u64::from(devices.unwrap_or(0)).saturating_sub(count), "GPU")
                ),
                spec: WorkloadSpec {
                    gpus: u32::try_from(count).ok(),
                    ..self.spec()
                },
            }),
            (Kind::Nodes, Some(u64::from(spec.nodes)), &|count| {
                Reduction {
                    flags: format!("--nodes {count}"),
                    description: format!("{} less", plural(u64::from(spec.nodes) - count, "node")),
                    spec: WorkloadSpec {
                        nodes: u32::try_from(count).unwrap_or(spec.nodes),
                        ..self.spec()
                    },
                }
            }),
            (
                Kind::GpuMemory,
                spec.gpu_memory_mib.map(|mib| mib.div_ceil(MIB_IN_GIB)),
                &|gib| Reduction {
                    flags: format!("--gpu-memory {gib}G"),
                    description: format!("instead of {}", in_gib(spec.gpu_memory_mib)),
                    spec: WorkloadSpec {
                        gpu_memory_mib: Some(gib * MIB_IN_GIB),
                        ..self.spec()
                    },
                },
            ),
            (
                Kind::Cpus,
                spec.cpu_milli.map(|milli| milli.div_ceil(1000)),
                &|cpus| Reduction {
                    flags: format!("--cpus {cpus}"),
                    description: format!("instead of {}", gpus(spec.cpu_milli.unwrap_or(0))),
                    spec: WorkloadSpec {
                        cpu_milli: Some(cpus * 1000),
                        ..self.spec()
                    },
                },
            ),
            (
                Kind::Memory,
                spec.memory_mib.map(|mib| mib.div_ceil(MIB_IN_GIB)),
                &|gib| Reduction {
                    flags: format!("--memory {gib}G"),
                    description: format!("instead of {}", in_gib(spec.memory_mib)),
                    spec: WorkloadSpec {
                        memory_mib: Some(gib * MIB_IN_GIB),
                        ..self.spec()
                    },
                },
            ),
        ];
        for (kind, requested, reduce) in amounts {
            let Some(requested) = requested.filter(|requested| *requested > 1) else {
                continue;
            };
            let Some(max) =
                max_allowed(requested - 1, |amount| self.has_room(&reduce(amount).spec))
            else {
                continue;
            };
            for amount in BTreeSet::from([max, (max / 2).max(1)]) {
                let Reduction {
                    flags,
                    description,
                    spec,
                } = reduce(amount);
                let lost_milli = (requested - amount) * 1000 / requested;
                self.propose(
                    candidates,
                    kind,
                    lost_milli.max(1),
                    flags,
                    description,
                    spec,
                );
            }
        }
    }

    fn fractions(&self, candidates: &mut Vec<Candidate>) {
        let spec = &self.run.spec;
        let requested = match (spec.gpu_share_milli, spec.gpus) {
            (Some(share), _) => share,
            (None, Some(1)) => 1000,
            _ => return,
        };
        let smaller = FRACTIONS_MILLI
            .into_iter()
            .filter(|fraction| *fraction < requested);
        for fraction in smaller.take(MAX_ALTERNATIVES) {
            self.propose(
                candidates,
                Kind::Fraction,
                u64::from(requested - fraction) * 1000 / u64::from(requested),
                format!("--gpu-fraction {}", gpus(u64::from(fraction))),
                "a fraction of one GPU".to_owned(),
                WorkloadSpec {
                    gpus: None,
                    gpu_share_milli: Some(fraction),
                    ..self.spec()
                },
            );
        }
    }

    /// Proposes priorities just above the tenant's first queued run and its lowest-priority running run.
    fn priority(&self, candidates: &mut Vec<Candidate>) {
        let own = self.run.spec.priority;
        let of_tenant = |run: &&Run| {
            run.tenant == self.run.tenant && run.last_pool() == self.run.spec.pool.as_ref()
        };
        let ahead = self
            .run
            .spec
            .pool
            .as_ref()
            .and_then(|pool| self.state.queues().first_of(pool, &self.run.tenant))
            .and_then(|first| self.state.runs().get(&first))
            .filter(|first| first.id != self.run.id)
            .map(|first| first.spec.priority);
        let holding = self
            .state
            .active_runs()
            .filter(of_tenant)
            .filter(|run| run.spec.preemptible)
            .map(|run| run.spec.priority)
            .min();
        let steps: BTreeSet<i32> = [ahead, holding]
            .into_iter()
            .flatten()
            .map(|priority| priority.saturating_add(1))
            .filter(|priority| *priority > own && *priority <= MAX_PRIORITY)
            .collect();
        for priority in steps {
            let spec = WorkloadSpec {
                priority,
                priority_class: None,
                ..self.spec()
            };
            // The caller's role is unknown here, so suggest only priorities that any member may use.
            if let Some(spec) = self.admitted_for(Some(Role::Member), spec) {
                candidates.push(Candidate {
                    // Suggest this last, because it delays the tenant's other runs.
                    lost_milli: 1000,
                    kind: Kind::Priority,
                    flags: format!("--priority {priority}"),
                    description: "goes ahead of other runs of the same tenant".to_owned(),
                    spec,
                });
            }
        }
    }
}

struct Reduction {
    flags: String,
    description: String,
    spec: WorkloadSpec,
}

/// A resource kind, its requested amount, and a function that builds the spec for another amount.
type Amount<'a> = (Kind, Option<u64>, &'a dyn Fn(u64) -> Reduction);

fn in_gib(mib: Option<u64>) -> String {
    match mib {
        Some(mib) if mib % MIB_IN_GIB == 0 => format!("{}G", mib / MIB_IN_GIB),
        Some(mib) => format!("{mib}M"),
        None => "all".to_owned(),
    }
}

/// Binary-searches `1..=max` for the largest allowed value. `allowed` must be monotonic.
fn max_allowed(max: u64, allowed: impl Fn(u64) -> bool) -> Option<u64> {
    let (mut low, mut high) = (0, max);
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        if allowed(middle) {
            low = middle;
        } else {
            high = middle - 1;
        }
    }
    (low > 0).then_some(low)
}

/// Returns the runs that `plan` preempts for `preemptor`.
pub(super) fn victims(plan: &Plan, preemptor: RunId) -> Vec<String> {
    plan.preemptions
        .iter()
        .filter(|preemption| preemption.claimant == preemptor)
        .map(|preemption| preemption.run.to_string())
        .collect()
}
