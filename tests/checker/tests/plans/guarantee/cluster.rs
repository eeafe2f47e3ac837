//! Plays the leader and the agents of a cluster whose runs never end by themselves, and watches the guarantee.

use coordinator_admission::releases::{DeployRequest, Goal, Score, ServingOverrides};
use coordinator_core::commands::{self, Command};
use coordinator_core::prefetch::add_runtime_variants;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_fixtures::*;
use coordinator_scheduler::monitors::production::due_commands;
use coordinator_scheduler::{explain::explain, plan};
use platform_checker::{GuaranteeWatch, Violation};
use platform_spec::{ModelName, RankPhase, Role, RunId, ServingRole, UserName};

pub const OWNER: &str = "nlp";
const STEP_US: u64 = 3_000_000;
const SLACK_US: u64 = 60_000_000;
/// Enough for the bound to pass.
pub const STEPS: usize = 26;

pub struct Cluster {
    pub world: World,
    /// Whether new replicas exit before they are ready.
    pub replicas_crash: bool,
    watch: GuaranteeWatch,
}

impl Cluster {
    pub fn new(level: u32, nodes: &[&str]) -> Self {
        let mut world = World::new();
        world.accept(Command::AdoptRules(commands::AdoptRules { level }));
        world.set_policy(|policy| {
            policy.minimum_run_ms = 5_000;
            policy.reservation_after_ms = 20_000;
        });
        for (number, devices) in (1..).zip(nodes) {
            let mut node = describe(&format!("node-{number}"), "default", devices);
            add_runtime_variants(&mut node, level);
            world.join(node);
        }
        Self {
            world,
            replicas_crash: false,
            watch: GuaranteeWatch::default(),
        }
    }

    pub fn advance(&mut self, steps: usize) -> Result<(), Violation> {
        (0..steps).try_for_each(|_| self.step())
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.world.now_us += STEP_US;
        self.world.accept(Command::Tick);
        let active: Vec<RunId> = self.world.state.active_runs().map(|run| run.id).collect();
        active.into_iter().for_each(|run| self.report(run));

        let world = &mut self.world;
        world.plan_and_place();
        world.plan_and_preempt();
        for command in due_commands(&world.state, world.now_us) {
            world.accept(command);
        }
        self.watch.observe(
            &world.state,
            &plan(&world.state, world.now_us),
            world.now_us,
            SLACK_US,
        )
    }

    fn report(&mut self, id: RunId) {
        let world = &mut self.world;
        let run = world.run(id).clone();
        if run.stop_reason().is_some() {
            for rank in 0..run.spec.nodes {
                world.end(id, rank, EndKind::Stopped);
            }
            return;
        }

        let Some(serving) = run
            .spec
            .serving
            .filter(|_| !world.state.is_replica_ready(id))
        else {
            return;
        };
        if serving.part == ServingRole::Validation || self.replicas_crash {
            world.end(
                id,
                0,
                EndKind::Exited {
                    code: self.replicas_crash.into(),
                },
            );
        } else {
            let (node, mut report) = world.build_report(id, 0, RankPhase::Running);
            report.endpoint = Some(format!("unix:/{id}"));
            world.send(node, report);
        }
    }

    pub fn is_active(&self, run: RunId) -> bool {
        self.world.run(run).phase == RunPhase::Active
    }

    pub fn explanation(&self, run: RunId) -> String {
        let waiting = explain(&self.world.state, self.world.run(run));
        format!("{}; {}", waiting.summary, waiting.reasons.join("; "))
    }

    /// Lists the live runs, for the message of a failed test.
    pub fn describe(&self) -> String {
        let live = self
            .world
            .state
            .runs()
            .values()
            .filter(|run| !run.is_ended());
        let lines: Vec<String> = live
            .map(|run| {
                let (demand, spec) = (run.spec.demand(), &run.spec);
                let nodes: Vec<_> = run.live_ranks().map(|rank| rank.node.as_str()).collect();
                let size = (
                    spec.nodes,
                    demand.gpu_milli(),
                    demand.gpu_model,
                    demand.cpu_milli,
                    demand.memory_mib,
                );
                format!(
                    "{} {} {size:?} preemptible={} {:?} {nodes:?}: {}",
                    run.id,
                    run.tenant,
                    spec.preemptible,
                    spec.model,
                    self.explanation(run.id)
                )
            })
            .collect();
        lines.join("\n")
    }
}

/// Deploys replicas with one GPU each. A single one is stateful.
pub fn deploy(tenant: &str, model: &str, replicas: u32) -> Command {
    let request = DeployRequest {
        model: ModelName::new(model).unwrap(),
        version: 1,
        framework: "pytorch".to_owned(),
        files_sha256: "a".repeat(64),
        source_sha256: None,
        score: Some(Score {
            metric: "accuracy".to_owned(),
            value: 0.9,
            flaw: None,
        }),
        goal: Goal::Production,
        pool: None,
        tags: spec().tags,
        is_stateful: replicas == 1,
        bypass_pipeline: false,
        awaits_measure: false,
        service: None,
        timeout_ms: None,
        cors_origins: Vec::new(),
        unhealthy_timeout_ms: None,
        max_body_bytes: None,
        access: None,
        spender: None,
        overrides: ServingOverrides {
            replicas: Some(replicas),
            ..ServingOverrides::default()
        },
        reason: Some("the shop needs this many replicas".to_owned()),
    };
    Command::Deploy(commands::Deploy {
        token: None,
        request: Box::new(request),
        tenant: tenant_name(tenant),
        user: UserName::new("cy").unwrap(),
        role: Role::Member,
    })
}
