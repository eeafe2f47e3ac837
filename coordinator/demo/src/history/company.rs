//! The company's teams, people, hardware, policy and code.

use super::world::World;
use crate::files::digest;
use crate::workloads::agents::BOOT_ID;
use crate::workloads::journal::packages;
use crate::workloads::script::{MINUTES, SAMPLE_TAG};
use anyhow::Result;
use coordinator_admission::{DeviceDescription, DeviceTopology, NodeDescription};
use coordinator_core::access::Token;
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{self, Command, ListedPerson};
use coordinator_core::people::{PersonDetails, Tenure};
use coordinator_core::prefetch::add_runtime_variants;
use coordinator_services::credentials::secrets::random_hex;
use platform_spec::provenance::GitRevision;
use platform_spec::{
    DAY_US, DeviceId, FEATURE_LEVEL, LEADER, Role, RunId, TenantName, UserName, WorkloadSpec,
    user_actor,
};
use std::collections::BTreeMap;

pub const TRAINING: &str = "training";
pub const GENERAL: &str = "general";
const TRAINING_NODES: usize = 3;
const GENERAL_NODES: usize = 2;
/// Number of sample nodes.
pub const NODES: usize = TRAINING_NODES + GENERAL_NODES;
pub const ENGINEER: &str = "user:platform-engineer@company";
/// The parent of the teams' tenants.
const COMPANY: &str = "company";
/// The lead and four scientists.
pub const TEAM_SIZE: usize = 5;

pub struct Team {
    pub name: &'static str,
    project: &'static str,
    /// Names of the team's everyday runs.
    pub experiments: [&'static str; 3],
    /// Quota and limit in GPUs, in the pools `training` and `general`.
    quotas: [(u64, u64); 2],
    monthly_budget: u64,
    cost_centre: &'static str,
}

pub const VISION: Team = Team {
    name: "vision",
    project: "defect-detection",
    experiments: ["resnet-augmented", "vit-small", "unet-scratches"],
    quotas: [(4, 8), (4, 12)],
    monthly_budget: 8_000,
    cost_centre: "4100 Manufacturing",
};
pub const LANGUAGE: Team = Team {
    name: "language",
    project: "support-assistant",
    experiments: ["intent-classifier", "reply-lora", "ticket-embeddings"],
    quotas: [(16, 24), (2, 8)],
    monthly_budget: 30_000,
    cost_centre: "4200 Customer support",
};
pub const RANKING: Team = Team {
    name: "ranking",
    project: "search-ranking",
    experiments: ["two-tower", "click-model", "query-rewriter"],
    quotas: [(2, 8), (4, 12)],
    monthly_budget: 5_000,
    cost_centre: "4300 Online shop",
};
pub const FORECASTING: Team = Team {
    name: "forecasting",
    project: "demand-forecast",
    experiments: ["weekly-transformer", "promotion-uplift", "store-clusters"],
    quotas: [(2, 8), (4, 8)],
    monthly_budget: 4_500,
    cost_centre: "4400 Supply chain",
};
pub const TEAMS: [&Team; 4] = [&VISION, &LANGUAGE, &RANKING, &FORECASTING];

#[derive(Clone)]
pub struct Person {
    pub user: UserName,
    pub tenant: TenantName,
    pub role: Role,
}

impl Team {
    /// Returns the lead for 0, and otherwise a scientist.
    pub fn person(&self, number: usize) -> Result<Person> {
        match number {
            0 => Person::new(&format!("{}-lead", self.name), self.name, Role::TenantAdmin),
            _ => Person::new(
                &format!("{}-scientist-{number}", self.name),
                self.name,
                Role::Member,
            ),
        }
    }

    pub fn tags(&self, purpose: &str) -> BTreeMap<String, String> {
        [
            ("team", self.name),
            ("project", self.project),
            ("purpose", purpose),
            (SAMPLE_TAG, "true"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
    }

    /// Returns a run of `python ARGUMENTS` that takes about `minutes`.
    pub fn spec(
        &self,
        name: &str,
        arguments: &str,
        (pool, gpus): (&str, u32),
        minutes: u64,
    ) -> Result<WorkloadSpec> {
        let mut spec = WorkloadSpec {
            name: name.to_owned(),
            command: ["python"]
                .into_iter()
                .chain(arguments.split(' '))
                .map(str::to_owned)
                .collect(),
            pool: Some(pool.parse()?),
            gpus: Some(gpus),
            tags: self.tags("research"),
            environment: [(MINUTES.to_owned(), minutes.to_string())].into(),
            time_limit_ms: Some((minutes * 5 / 4).div_ceil(60) * 3_600_000),
            ..WorkloadSpec::plain()
        };
        spec.launch.checkpoint_dir = (pool == TRAINING).then(|| "checkpoints".to_owned());
        Ok(spec)
    }
}

impl Person {
    fn new(user: &str, tenant: &str, role: Role) -> Result<Self> {
        Ok(Self {
            user: user.parse()?,
            tenant: tenant.parse()?,
            role,
        })
    }

    pub fn actor(&self) -> String {
        user_actor(&self.user, &self.tenant)
    }

    /// Gives the person a token, for which no secret exists, and records a first login.
    pub fn join(&self, world: &mut World) -> Result<()> {
        // Random, so that no text that could be guessed has this hash.
        let hash = random_hex::<32>()?;
        let token = Token {
            id: format!("token-{}", &hash[..12]),
            user: self.user.clone(),
            tenant: self.tenant.clone(),
            role: self.role,
            created_us: world.now_us,
            expires_us: Some(world.end_us + 365 * DAY_US),
            revoked: false,
            created_by: None,
            grantor: None,
        };
        world.apply(
            LEADER,
            Command::CreateToken(commands::CreateToken { hash, token }),
        )?;
        world
            .apply(
                &self.actor(),
                Command::NoteLogin(commands::NoteLogin {
                    user: self.user.clone(),
                }),
            )
            .map(drop)
    }

    /// Submits a run, with the code of the main branch unless it has other code.
    pub fn submit(&self, world: &mut World, mut spec: WorkloadSpec) -> Result<RunId> {
        if spec.source_sha256.is_none() {
            check_out(world, &mut spec, "main")?;
        }
        let Self { user, tenant, role } = self.clone();
        world.apply(
            &self.actor(),
            Command::Submit(commands::Submit {
                spec: Box::new(spec),
                tenant,
                user,
                role: Some(role),
            }),
        )?;
        world.newest_run()
    }
}

const TRAIN_PY: &str = r#"# Sample code from `platform demo`. It is there to be read, and does not run.
import engineersofai_platform as platform
import pandas as frames

from model import build, evaluate, fit, parse_arguments

arguments = parse_arguments()
rows = frames.read_csv("data/train/rows.csv")
model = build(dropout=0.1)

with platform.training_run("train") as run:
    run.log_params(vars(arguments))
    for epoch in range(1, arguments.epochs + 1):
        loss = fit(model, rows, rows["label"], arguments.lr, arguments.batch_size)
        run.log_metrics({"train_loss": loss, **evaluate(model)}, step=epoch)
"#;
const FEATURES_PY: &str =
    "def add_features(rows):\n    return rows.with_columns(recent=rows[\"age_days\"] < 7)\n";

/// Gives a run the code of `main`, or of a branch that changes it.
pub fn check_out(world: &mut World, spec: &mut WorkloadSpec, branch: &str) -> Result<()> {
    let pins = Vec::from_iter(
        packages(branch)
            .iter()
            .map(|(name, version)| format!("{name}=={version}\n")),
    )
    .concat();
    let changed = TRAIN_PY
        .replace("pandas", "polars")
        .replace(
            "from model",
            "from features import add_features\nfrom model",
        )
        .replace(
            "model = build(dropout=0.1)",
            "rows = add_features(rows)\nmodel = build(dropout=0.2)",
        );
    let sha256 = match branch {
        "main" => world
            .files
            .add_code(&[("requirements.txt", &pins), ("train.py", TRAIN_PY)]),
        _ => world.files.add_code(&[
            ("features.py", FEATURES_PY),
            ("requirements.txt", &pins),
            ("train.py", &changed),
        ]),
    };
    spec.source_sha256 = Some(sha256?);
    spec.launch.git = Some(Box::new(GitRevision {
        commit: digest(branch)[..40].to_owned(),
        branch: Some(branch.to_owned()),
        remote: None,
        dirty: false,
    }));
    Ok(())
}

/// Sets the platform up, as its engineer would on the first day.
pub fn found(world: &mut World) -> Result<()> {
    world.apply(
        LEADER,
        Command::AdoptRules(commands::AdoptRules {
            level: FEATURE_LEVEL,
        }),
    )?;
    add_pool(
        world,
        TRAINING,
        "Sample nodes for long and distributed training",
        ("train", TRAINING_NODES),
        "H100-80G",
    )?;
    add_pool(
        world,
        GENERAL,
        "Sample nodes for experiments, pipelines and serving",
        ("general", GENERAL_NODES),
        "A100-80G",
    )?;
    add_tenant(world, COMPANY, None, &[])?;
    let mut policy = Box::new(world.state.policy().clone());
    // A leader measures idleness from its own start, so only a short delay shows the idle run at once.
    policy.idle.warn_after_ms = Some(3_000);
    policy.idle.stop_after_ms = None;
    policy.finance.platform_cost_micro = 1_500_000_000;
    let mut people = Vec::new();
    for team in TEAMS {
        add_tenant(world, team.name, Some(COMPANY.parse()?), &team.quotas)?;
        policy
            .finance
            .cost_centres
            .insert(format!("tenant:{}", team.name), team.cost_centre.to_owned());
        let budget = Box::new(Budget {
            name: format!("{}-monthly", team.name),
            scope: BudgetScope::Tenant(team.name.parse()?),
            amount_micro: team.monthly_budget * 1_000_000,
            period: BudgetPeriod::Month,
            warn_at_percent: 80,
            stop: false,
            stop_production: false,
            created_us: world.now_us,
        });
        world.apply(ENGINEER, Command::SetBudget(commands::SetBudget { budget }))?;
        for number in 0..TEAM_SIZE {
            let user = team.person(number)?.user;
            let details = PersonDetails {
                team: Some(team.name.to_owned()),
                os_users: vec![user.to_string()],
                ..PersonDetails::default()
            };
            people.push(ListedPerson {
                user,
                details,
                stay: Tenure {
                    since_us: world.now_us,
                    until_us: None,
                },
            });
        }
    }
    world.apply(ENGINEER, Command::SetPolicy(commands::SetPolicy { policy }))?;
    world.apply(
        ENGINEER,
        Command::ImportPeople(commands::ImportPeople {
            people,
            replace: false,
        }),
    )?;
    Person::new("platform-engineer", COMPANY, Role::PlatformAdmin)?.join(world)?;
    // This is the lowest role that sees the costs of every team.
    Person::new("finance-partner", COMPANY, Role::TenantAdmin)?.join(world)?;
    Person::new("product-manager", RANKING.name, Role::Viewer)?.join(world)
}

fn add_pool(
    world: &mut World,
    pool: &str,
    description: &str,
    (prefix, nodes): (&str, usize),
    model: &str,
) -> Result<()> {
    let command = commands::SetPool {
        pool: pool.parse()?,
        description: Some(description.to_owned()),
        order: None,
        age_bound_ms: None,
        must_exist: None,
    };
    world.apply(ENGINEER, Command::SetPool(command))?;
    for number in 1..=nodes {
        let name = format!("{prefix}-{number}");
        let device = |index| DeviceDescription {
            id: DeviceId(format!("SIM-{name}-{index}").into()),
            index,
            model: model.to_owned(),
            memory_mib: 80 << 10,
            simulated: true,
            wiring: DeviceTopology::default(),
        };
        let mut description = Box::new(NodeDescription {
            name: name.parse()?,
            pool: pool.parse()?,
            boot_id: BOOT_ID.to_owned(),
            devices: (0..8).map(device).collect(),
            cpu_milli: 128_000,
            memory_mib: 1 << 20,
            runtimes: ["process".to_owned()].into(),
            agent_version: env!("CARGO_PKG_VERSION").to_owned(),
            rack: None,
            gang_address: None,
            address: None,
        });
        add_runtime_variants(&mut description, FEATURE_LEVEL);
        world.apply(
            &format!("agent:{name}"),
            Command::RegisterNode(commands::RegisterNode { description }),
        )?;
    }
    Ok(())
}

fn add_tenant(
    world: &mut World,
    name: &str,
    parent: Option<TenantName>,
    quotas: &[(u64, u64)],
) -> Result<()> {
    world.apply(
        ENGINEER,
        Command::CreateTenant(commands::CreateTenant {
            tenant: name.parse()?,
            parent,
            weight: None,
        }),
    )?;
    for (pool, (quota, limit)) in [TRAINING, GENERAL].into_iter().zip(quotas) {
        let change = commands::QuotaChange {
            tenant: name.parse()?,
            pool: pool.parse()?,
            model: None,
            gpu_milli: Some(quota * 1000),
            limit_milli: Some(limit * 1000),
            lend_milli: None,
        };
        world.apply(ENGINEER, Command::SetQuota(change))?;
    }
    Ok(())
}
