//! Teams that own deployments. They roll out, roll back, scale and restart, while their colleagues and administrators
//! get in production's way with sweeps, workspaces, budgets, quotas, policies and drains.

use super::users::{TENANTS, budget, policy, set_policy, with_all_tags};
use crate::Defect;
use crate::state::serving::{App, LATE_TAG, Quality, SWEEP_NAME};
use crate::world::{SimEvent, World};
use coordinator_admission::releases::{DeployRequest, Goal, Score, ServiceSpec, ServingOverrides};
use coordinator_core::commands::{self, Command};
use coordinator_core::notifications::{ChannelKey, ChannelOwner, ChannelTarget, Topic};
use coordinator_fixtures::{gpus, quota, share, spec, tenant_name};
use platform_spec::services::{HttpServer, ServiceRouting, WorkspaceOptions};
use platform_spec::{
    FEATURE_LEVEL, ModelName, PRODUCTION_LEVEL, QUOTAS_LEVEL, Role, TenantName, UserName,
    WorkloadSpec,
};

const SETUP_POLL_US: u64 = 20_000;
const UNHEALTHY_TIMEOUT_MS: u64 = 5_000;
const START_TIMEOUT_MS: u64 = 8_000;
/// Share of the owners' commands that replace or add replicas.
const UPDATES_PERCENT: u8 = 51;
const MAX_SWEEPS: u32 = 2;
const REASON: &str = "the simulated customers need it";

impl World {
    /// Chooses this seed's deployments, and queues the commands that set the cluster up.
    pub fn plan_setup(&mut self) {
        let level = match self.planted {
            Some(Defect::ReplicasAsBatchRuns) => PRODUCTION_LEVEL - 1,
            Some(Defect::QuotaOfComputeOnly) => QUOTAS_LEVEL - 1,
            _ => FEATURE_LEVEL,
        };
        let mut setup = vec![
            Command::AdoptRules(commands::AdoptRules { level }),
            set_policy(policy()),
        ];
        setup.extend(TENANTS[1..].iter().map(|tenant| {
            Command::CreateTenant(commands::CreateTenant {
                tenant: tenant_name(tenant),
                parent: None,
                weight: None,
            })
        }));
        if level >= PRODUCTION_LEVEL {
            setup.push(subscribe_to_outages());
        }

        let count = self.random.usize(1..=2);
        for name in &["churn", "chat"][..count] {
            self.serving.apps.push(App {
                model: ModelName::new(name).expect("a valid name"),
                tenant: tenant_name(TENANTS[self.random.usize(1..TENANTS.len())]),
                is_service: self.random.bool(),
                replicas: [1, 2, 2, 2, 3][self.random.usize(..5)],
                gpus: if self.random.u8(..5) == 0 { 2 } else { 1 },
                versions: Vec::new(),
            });
        }
        for app in 0..count {
            if self.random.u8(..5) > 0 {
                setup.push(self.tight_quota(&self.serving.apps[app].tenant.clone()));
            }
            setup.push(self.deploy(app, Quality::Good));
        }
        self.serving.setup = setup.into();
    }

    pub fn step_owners(&mut self) {
        if !self.serving.setup.is_empty() {
            if self.are_calls_complete() {
                let command = self.serving.setup.pop_front();
                self.call(command);
            }
            let delay_us = if self.serving.setup.is_empty() {
                3_000_000
            } else {
                SETUP_POLL_US
            };
            return self.schedule(delay_us, SimEvent::Owners);
        }
        if self.has_healed {
            return;
        }

        let delay_us = self.random.u64(300_000..4_000_000);
        self.schedule(delay_us, SimEvent::Owners);
        if self.random.u8(..5) == 0 {
            self.fail_replicas();
        } else {
            let app = self.random.usize(..self.serving.apps.len());
            self.act_on(app, 100);
        }
    }

    pub(super) fn update_deployments(&mut self) {
        for app in 0..self.serving.apps.len() {
            self.act_on(app, UPDATES_PERCENT);
        }
    }

    /// Sends a random command from the first `percent` of the choices.
    fn act_on(&mut self, app: usize, percent: u8) {
        if let Some((kind, command)) = self.random_owner_command(app, percent) {
            self.serving.call_kinds.insert(self.calls.len(), kind);
            self.call(Some(command));
        }
    }

    fn random_owner_command(&mut self, app: usize, percent: u8) -> Option<(&'static str, Command)> {
        let model = self.serving.apps[app].model.clone();
        let tenant = self.serving.apps[app].tenant.clone();
        let state = &self.oracle.reference;
        let has_new_rules = state.rules() >= PRODUCTION_LEVEL;
        let deployment = state.deployments().get(&model);
        if deployment.is_none_or(|known| {
            known
                .releases
                .values()
                .all(|release| release.phase.is_ended())
        }) {
            return Some(("first releases repeated", self.deploy(app, Quality::Good)));
        }

        let version = deployment?.production?;
        let reason = Some(REASON.to_owned());
        Some(match self.random.u8(..percent) {
            0..14 => ("rollouts of good versions", self.deploy(app, Quality::Good)),
            14..22 => {
                let quality = match self.random.u8(..4) {
                    0 => Quality::CrashesAtStart,
                    1 if self.serving.apps[app].is_service => Quality::NeverReady,
                    _ => Quality::FailsCanary,
                };
                ("rollouts of bad versions", self.deploy(app, quality))
            }
            22..30 => (
                "rollbacks",
                Command::RollBack(commands::RollBack {
                    model,
                    reason: REASON.to_owned(),
                }),
            ),
            30..38 => {
                let replicas = self.random.u32(2..=4);
                (
                    "deployments scaled",
                    Command::Scale(commands::Scale {
                        model,
                        version,
                        replicas,
                        reason,
                    }),
                )
            }
            38..46 if has_new_rules => (
                "deployments restarted",
                Command::Restart(commands::Restart {
                    model,
                    version,
                    reason,
                }),
            ),
            46..UPDATES_PERCENT => ("replicas' nodes drained", self.drain_replica()?),
            UPDATES_PERCENT..68 if self.serving.sweeps < MAX_SWEEPS => {
                ("sweeps", self.sweep(tenant))
            }
            68..76 => ("workspaces", self.workspace(tenant)),
            76..81 => ("budgets that stop runs", budget(tenant, false)),
            81..83 if has_new_rules => ("budgets that stop production", budget(tenant, true)),
            83..93 => ("policy changes", self.random_policy(&model)),
            93.. => ("quotas fitted to production", self.tight_quota(&tenant)),
            _ => return None,
        })
    }

    /// Deploys the next version, sometimes in another size.
    fn deploy(&mut self, app: usize, quality: Quality) -> Command {
        let app = &mut self.serving.apps[app];
        app.versions.push(quality);
        let version = app.versions.len() as u64;
        if version > 1 && self.random.u8(..6) == 0 {
            app.replicas = self.random.u32(1..=3);
            app.gpus = self.random.u32(1..=2);
        }

        let needs_late_tag = self
            .oracle
            .reference
            .policy()
            .required_tags
            .contains_key(LATE_TAG);
        let request = DeployRequest {
            model: app.model.clone(),
            version,
            framework: if app.is_service { "service" } else { "pytorch" }.to_owned(),
            files_sha256: "a".repeat(64),
            source_sha256: None,
            score: (!app.is_service).then(|| Score {
                metric: "accuracy".to_owned(),
                value: 0.9,
                flaw: None,
            }),
            goal: Goal::Production,
            pool: None,
            tags: if needs_late_tag {
                with_all_tags(spec()).tags
            } else {
                spec().tags
            },
            is_stateful: app.replicas == 1,
            bypass_pipeline: false,
            awaits_measure: false,
            overrides: ServingOverrides {
                replicas: Some(app.replicas),
                gpus: Some(app.gpus),
                ..ServingOverrides::default()
            },
            reason: Some(format!("{REASON}, take {version}")),
            service: app.is_service.then(|| Box::new(service())),
            timeout_ms: Some(1_000),
            cors_origins: Vec::new(),
            unhealthy_timeout_ms: Some(UNHEALTHY_TIMEOUT_MS),
            max_body_bytes: None,
            spender: None,
            access: None,
        };
        Command::Deploy(commands::Deploy {
            request: Box::new(request),
            tenant: app.tenant.clone(),
            user: user(),
            role: Role::Member,
            token: None,
        })
    }

    /// Sets a quota, and sometimes a limit, that the tenant's deployments fill or nearly fill.
    fn tight_quota(&mut self, tenant: &TenantName) -> Command {
        let apps = self.serving.apps.iter().filter(|app| app.tenant == *tenant);
        let needed: u64 = apps.map(|app| u64::from(app.replicas * app.gpus)).sum();
        let gpus = needed + [0, 0, 1, 2][self.random.usize(..4)];
        let limit = [None, None, Some(gpus), Some(gpus + 1)][self.random.usize(..4)];
        Command::SetQuota(quota(tenant.as_str(), gpus, limit, None))
    }

    /// Submits endless trials. The first sweep is of the deployment's own tenant.
    fn sweep(&mut self, mut tenant: TenantName) -> Command {
        if self.serving.sweeps > 0 {
            tenant = tenant_name(TENANTS[self.random.usize(..TENANTS.len())]);
        }
        self.serving.sweeps += 1;

        let resources = match self.random.u8(..8) {
            0 => WorkloadSpec {
                cpu_milli: Some(32_000),
                ..gpus(0)
            },
            1 => WorkloadSpec {
                memory_mib: Some(256 * 1024),
                ..gpus(0)
            },
            2 => WorkloadSpec {
                gpu_memory_mib: Some(70 * 1024),
                ..share(50)
            },
            _ => gpus(self.random.u32(1..=2)),
        };
        let trial = WorkloadSpec {
            name: SWEEP_NAME.to_owned(),
            priority: self.random.i32(0..2),
            preemptible: self.random.u8(..8) > 0,
            ..with_all_tags(resources)
        };
        let indexes = format!("1-{}", self.random.u8(4..=12));
        Command::SubmitArray(commands::SubmitArray {
            spec: Box::new(trial),
            request: Box::new(indexes.parse().expect("a valid range")),
            tenant,
            user: user(),
            role: None,
        })
    }

    fn workspace(&mut self, tenant: TenantName) -> Command {
        Command::StartWorkspace(commands::StartWorkspace {
            options: WorkspaceOptions {
                name: format!("notebook-{}", self.random.u8(..2)),
                ..WorkspaceOptions::default()
            },
            spec: Box::new(WorkloadSpec {
                preemptible: self.random.bool(),
                ..with_all_tags(gpus(1))
            }),
            tenant,
            user: user(),
            role: Role::Member,
        })
    }

    /// Builds a policy that usually would not admit the releases so far.
    fn random_policy(&mut self, model: &ModelName) -> Command {
        let mut policy = policy();
        policy.version = self.oracle.reference.policy().version;
        if self.random.u8(..4) > 0 {
            policy.required_tags.insert(LATE_TAG.to_owned(), Vec::new());
        }
        if self.random.u8(..4) == 0 {
            policy
                .gpu_memory_caps_mib
                .insert(model.to_string(), 40 * 1024);
        }
        if self.random.u8(..4) == 0 {
            // Longer than production may take to recover.
            policy.minimum_run_ms = 600_000;
        }
        set_policy(policy)
    }

    fn drain_replica(&mut self) -> Option<Command> {
        let (machine, _) = self.random.choice(self.answering_replicas())?;
        Some(Command::Drain(commands::Drain {
            node: self.machines[machine].name(),
            reason: "new kernel".to_owned(),
            grace_ms: self.random.u64(500..15_000),
        }))
    }
}

fn user() -> UserName {
    UserName::new("ana").expect("a valid name")
}

fn service() -> ServiceSpec {
    let mut run = WorkloadSpec {
        command: vec!["serve".to_owned()],
        ..WorkloadSpec::plain()
    };
    run.launch.http = Some(Box::new(HttpServer {
        port: None,
        health: None,
    }));
    ServiceSpec {
        run,
        routing: ServiceRouting::default(),
        start_timeout_ms: Some(START_TIMEOUT_MS),
    }
}

/// Nothing delivers the channel's notices, so the oracle finds them in its queue.
fn subscribe_to_outages() -> Command {
    Command::SetChannel(commands::SetChannel {
        key: ChannelKey {
            owner: ChannelOwner::PlatformTeam,
            name: "on-call".to_owned(),
        },
        target: ChannelTarget {
            kind: "slack".to_owned(),
            shown: "chat.example".to_owned(),
            sealed: vec![1],
        },
        topics: vec![Topic::Outage],
        replace: false,
    })
}
