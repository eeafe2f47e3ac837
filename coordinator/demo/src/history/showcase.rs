//! The runs, models and schedules that docs/demo.md and the console's tests refer to by name, in the order of time.

use super::company::{
    ENGINEER, FORECASTING, GENERAL, LANGUAGE, Person, RANKING, TRAINING, Team, VISION, check_out,
};
use super::world::World;
use crate::workloads::journal::author;
use crate::workloads::model::{CLASSIFIER, FORECASTER, FRAMEWORK, Model, RANKER};
use crate::workloads::pipeline;
use crate::workloads::script::{MINUTE_US, PROBLEM, Script};
use anyhow::{Context as _, Result};
use coordinator_admission::releases::{DeployRequest, Goal, Score, ServingOverrides};
use coordinator_core::commands::{self, Command, ScheduleChange};
use coordinator_core::deployments::CANARY_WEIGHTS_PERCENT;
use coordinator_core::schedules::ScheduleKey;
use coordinator_services::cron::CronSchedule;
use coordinator_tracking::NewVersion;
use fastrand::Rng;
use platform_proto::http::DataSetVersion;
use platform_spec::datasets::{DataFile, DataInput, DataManifest, DataVersion};
use platform_spec::services::WorkspaceOptions;
use platform_spec::{
    ArrayRequest, CronTrigger, DAY_US, HOUR_US, IndexRange, LEADER, Missed, NodeName, Overlap,
    PIPELINE_TAG, RunId, STEP_TAG, SweepGoal, SweepObjective, SweepParameter, TrafficRow, Triggers,
    WorkloadSpec,
};
use serde_json::json;
use std::collections::BTreeMap;
use std::f64::consts::TAU;

pub fn play(world: &mut World) -> Result<()> {
    plan_staging(world)?;
    plan_preemptions(world)?;
    world.advance_to(world.days_ago(44, 9))?;
    release_ranker(world, "ranker-prototype", "main", 0.005)?;
    let spec = RANKING.spec("weekly-reindex", "reindex.py", (GENERAL, 1), 95)?;
    let reindex = schedule(world, &RANKING, spec, "0 4 * * 1")?;

    world.advance_to(world.days_ago(23, 10))?;
    release_ranker(world, "ranker-baseline", "main", 0.003)?;

    world.advance_to(world.days_ago(9, 9))?;
    release_ranker(world, "ranker-new-features", "new-features", 0.001)?;
    let change = ScheduleChange::Pause {
        reason: Some("the catalogue is moving to a new database".to_owned()),
    };
    world.apply(
        &RANKING.person(1)?.actor(),
        Command::ChangeSchedule(commands::ChangeSchedule {
            key: reindex,
            change,
        }),
    )?;

    world.advance_to(world.days_ago(7, 6))?;
    for branch in ["main", "new-features"] {
        let spec = forecast(world, "forecast-pipeline", branch)?;
        let run = FORECASTING.person(1)?.submit(world, spec)?;
        world.wait_for_end(run)?;
    }
    let spec = forecast(world, "nightly-forecast", "new-features")?;
    schedule(world, &FORECASTING, spec, "0 2 * * *")?;

    world.advance_to(world.days_ago(5, 9))?;
    finetune(world)?;
    world.advance_to(world.days_ago(3, 9))?;
    use_workspace(world)?;
    last_days(world)?;
    record_traffic(world)
}

/// The vision team tries a model in staging about once a week. Later newcomers get there sooner.
fn plan_staging(world: &mut World) -> Result<()> {
    for (day, scientist, minutes) in [
        (67, 1, 200),
        (59, 1, 90),
        (51, 2, 120),
        (38, 2, 90),
        (31, 3, 170),
        (24, 1, 80),
        (17, 3, 70),
        (10, 4, 45),
        (4, 2, 60),
    ] {
        let person = VISION.person(scientist)?;
        let spec = VISION.spec(
            CLASSIFIER.name,
            "train.py --lr=0.002 --batch_size=32 --epochs=12",
            (GENERAL, 0),
            minutes / 2,
        )?;
        world.at(world.days_ago(day, 7) + 10 * MINUTE_US, move |world| {
            let run = person.submit(world, spec)?;
            world.at(world.now_us + minutes * MINUTE_US, move |world| {
                try_in_staging(world, person, run)
            });
            Ok(())
        });
    }
    Ok(())
}

fn try_in_staging(world: &mut World, person: Person, run: RunId) -> Result<()> {
    let version = Some(deploy(
        world,
        &person,
        &CLASSIFIER,
        run,
        Goal::Staging,
        None,
    )?);
    let stop = commands::StopServing {
        model: CLASSIFIER.name.parse()?,
        version,
        reason: None,
    };
    world.at(world.now_us + 5 * HOUR_US, move |world| {
        world
            .apply(&person.actor(), Command::StopServing(stop))
            .map(drop)
    });
    Ok(())
}

/// Every other week, three teams borrow the training pool until the language team takes its quota back.
fn plan_preemptions(world: &mut World) -> Result<()> {
    for day in [56, 42, 28, 14] {
        for (team, hour) in [
            (&VISION, 5),
            (&RANKING, 6),
            (&FORECASTING, 7),
            (&LANGUAGE, 13),
        ] {
            let person = team.person(1)?;
            let spec = team.spec(
                team.experiments[0],
                "train.py --lr=0.002 --batch_size=256 --epochs=20",
                (TRAINING, 8),
                16 * 60,
            )?;
            world.at(world.days_ago(day, hour), move |world| {
                person.submit(world, spec).map(drop)
            });
        }
    }
    Ok(())
}

/// Ends the history with a sweep, a release that awaits approval, active runs and a queue.
fn last_days(world: &mut World) -> Result<()> {
    let train = |epochs: u32| format!("train.py --lr=0.0005 --batch_size=128 --epochs={epochs}");
    world.advance_to(world.end_us - 40 * HOUR_US)?;
    let mut spec = LANGUAGE.spec("assistant-pretrain", &train(200), (TRAINING, 8), 96 * 60)?;
    spec.nodes = 2;
    let pretrain = LANGUAGE.person(1)?.submit(world, spec)?;

    world.advance_to(world.end_us - 11 * HOUR_US)?;
    VISION.person(2)?.submit(
        world,
        VISION.spec("defect-segmenter", &train(120), (TRAINING, 4), 40 * 60)?,
    )?;
    let mut spec = RANKING.spec(
        "forgotten-notebook",
        "-m jupyterlab",
        (GENERAL, 1),
        20 * 24 * 60,
    )?;
    spec.environment
        .insert(PROBLEM.to_owned(), "idle".to_owned());
    RANKING.person(2)?.submit(world, spec)?;

    world.advance_to(world.end_us - 6 * HOUR_US)?;
    sweep(world)?;
    let pipelines = world.state.pipelines().runs.keys().rev();
    let trained = pipelines
        .filter_map(|id| pipeline::step_run(&world.state, *id, "train"))
        .find(|run| run.is_ended());
    let trained = trained.context("no pipeline has trained a model")?.id;
    // A single replica in production needs a second person's approval.
    deploy(
        world,
        &FORECASTING.person(1)?,
        &FORECASTER,
        trained,
        Goal::Production,
        Some(1),
    )?;

    world.advance_to(world.end_us - 95 * MINUTE_US)?;
    FORECASTING.person(2)?.submit(
        world,
        FORECASTING.spec("holiday-demand", &train(100), (GENERAL, 4), 12 * 60)?,
    )?;
    // These wait for a free node, for their tenant's limit, and for another run.
    LANGUAGE.person(2)?.submit(
        world,
        LANGUAGE.spec("assistant-long-context", &train(40), (TRAINING, 8), 20 * 60)?,
    )?;
    world.wait_minutes(50)?;
    VISION.person(3)?.submit(
        world,
        VISION.spec("defect-ablation", &train(40), (TRAINING, 6), 8 * 60)?,
    )?;
    world.wait_minutes(25)?;
    let mut spec = LANGUAGE.spec("assistant-eval", "evaluate.py", (GENERAL, 2), 45)?;
    spec.after = vec![pretrain.to_string().parse()?];
    LANGUAGE.person(1)?.submit(world, spec)?;
    world.advance_to(world.end_us)?;
    world.note_idle_runs()
}

fn sweep(world: &mut World) -> Result<()> {
    let mut spec = VISION.spec(
        "defect-sweep",
        "train.py --lr={lr} --batch_size={batch_size} --epochs=30",
        (GENERAL, 1),
        50,
    )?;
    check_out(world, &mut spec, "main")?;
    let person = VISION.person(1)?;
    attach_new_data(world, &person, &mut spec, "plates")?;
    let number =
        |name: &str, value: &str| (name.to_owned(), SweepParameter::Number(value.to_owned()));
    let grid = ["0.0001", "0.0003", "0.001", "0.01"].map(|rate| {
        ["32", "64", "128"]
            .map(|size| BTreeMap::from([number("lr", rate), number("batch_size", size)]))
    });
    let request = Box::new(ArrayRequest {
        indexes: vec![IndexRange {
            first: 0,
            last: 11,
            step: 1,
        }],
        most_alive: Some(4),
        parameters: grid.concat(),
        objective: Some(SweepObjective {
            metric: "val_accuracy".to_owned(),
            goal: SweepGoal::Max,
            early_stop: None,
        }),
    });
    let Person { user, tenant, role } = person.clone();
    let command = commands::SubmitArray {
        spec: Box::new(spec),
        request,
        tenant,
        user,
        role: Some(role),
    };
    world
        .apply(&person.actor(), Command::SubmitArray(command))
        .map(drop)
}

/// Starts a distributed run and drains one of its nodes, so that it resumes from a checkpoint.
fn finetune(world: &mut World) -> Result<()> {
    let person = LANGUAGE.person(1)?;
    let mut spec = LANGUAGE.spec(
        "assistant-finetune",
        "train.py --lr=0.001 --batch_size=128 --epochs=40",
        (TRAINING, 8),
        30 * 60,
    )?;
    spec.nodes = 2;
    attach_new_data(world, &person, &mut spec, "tickets")?;
    let run = person.submit(world, spec)?;
    let node: NodeName = loop {
        if let Some(rank) = world.state.runs()[&run].live_ranks().last() {
            break rank.node.clone();
        }
        world.wait_minutes(30)?;
    };
    world.wait_minutes(13 * 60)?;
    let drain = commands::Drain {
        node: node.clone(),
        reason: "driver update".to_owned(),
        grace_ms: 600_000,
    };
    world.apply(ENGINEER, Command::Drain(drain))?;
    world.wait_minutes(10)?;
    world.apply(
        LEADER,
        Command::Evict(commands::Evict { node: node.clone() }),
    )?;
    world.wait_minutes(40)?;
    world
        .apply(ENGINEER, Command::Uncordon(commands::Uncordon { node }))
        .map(drop)
}

fn use_workspace(world: &mut World) -> Result<()> {
    let person = VISION.person(1)?;
    let Person { user, tenant, role } = person.clone();
    let spec = Box::new(WorkloadSpec {
        name: "notebook".to_owned(),
        pool: Some(GENERAL.parse()?),
        gpus: Some(1),
        tags: VISION.tags("research"),
        ..WorkloadSpec::plain()
    });
    let options = WorkspaceOptions {
        name: spec.name.clone(),
        ..WorkspaceOptions::default()
    };
    world.apply(
        &person.actor(),
        Command::StartWorkspace(commands::StartWorkspace {
            options,
            spec,
            tenant,
            user,
            role,
        }),
    )?;
    let run = world.newest_run()?;
    world.wait_minutes(320)?;
    world
        .apply(
            &person.actor(),
            Command::Cancel(commands::Cancel { run, reason: None }),
        )
        .map(drop)
}

fn forecast(world: &mut World, name: &str, branch: &str) -> Result<WorkloadSpec> {
    let mut spec = FORECASTING.spec(name, "pipeline.py", (GENERAL, 0), 12 * 60)?;
    spec.launch.pipeline = Some(pipeline::NAME.to_owned());
    spec.tags = FORECASTING.tags("production");
    check_out(world, &mut spec, branch)?;
    Ok(spec)
}

/// Creates a schedule with the name of `spec`, and puts its starts on the agenda.
fn schedule(world: &mut World, team: &Team, spec: WorkloadSpec, cron: &str) -> Result<ScheduleKey> {
    let person = team.person(1)?;
    let key = ScheduleKey {
        tenant: person.tenant.clone(),
        name: spec.name.parse()?,
    };
    let triggers = Box::new(Triggers {
        cron: Some(CronTrigger {
            expression: cron.to_owned(),
            missed: Missed::Once,
        }),
        data: None,
        alerts: Vec::new(),
        after_pipeline: None,
        time_zone: "UTC".to_owned(),
        overlap: Overlap::Refuse,
        most_failures: 3,
    });
    let times = CronSchedule::parse(&triggers)
        .ok()
        .context("invalid cron expression")?;
    let end_us = world.end_us;
    for at_us in times
        .after(world.now_us)
        .take_while(|at_us| *at_us < end_us)
    {
        let (key, local_time) = (key.clone(), times.local(at_us));
        world.at(at_us, move |world| {
            let after_us = world
                .state
                .schedule(&key)
                .map_or(0, |schedule| schedule.handled_us);
            let note = commands::NoteTimes {
                key: key.clone(),
                after_us,
                missed_us: Vec::new(),
                punctual_us: Some(at_us),
            };
            world.apply(LEADER, Command::NoteTimes(note))?;
            if let Some(due) = world
                .state
                .schedule(&key)
                .ok()
                .and_then(|schedule| schedule.due.front().cloned())
            {
                world.apply(
                    LEADER,
                    Command::StartScheduled(commands::StartScheduled {
                        key,
                        due,
                        local_time,
                        data: None,
                    }),
                )?;
            }
            Ok(())
        });
    }
    let Person { user, tenant, role } = person.clone();
    let command = commands::SetSchedule {
        key: key.clone(),
        spec: Box::new(spec),
        triggers,
        user,
        users_tenant: tenant,
        role,
    };
    world.apply(&person.actor(), Command::SetSchedule(command))?;
    Ok(key)
}

/// Registers the next version of a data set, and makes it the input of a run.
fn attach_new_data(
    world: &mut World,
    person: &Person,
    spec: &mut WorkloadSpec,
    name: &str,
) -> Result<()> {
    let number = 1 + world
        .data_sets
        .iter()
        .filter(|one| one.name == name)
        .count() as u32;
    let rows = Vec::from_iter(
        (0..500 * number).map(|row| format!("{name}-{row},{},{}\n", row % 30, row % 2)),
    );
    let file = world
        .files
        .add("rows.csv", format!("id,age_days,label\n{}", rows.concat()));
    let files = vec![DataFile {
        path: file.path,
        size_bytes: file.size_bytes,
        sha256: Some(file.sha256),
        etag: None,
    }];
    let manifest = world.files.add(
        "manifest",
        serde_json::to_vec(&DataManifest {
            origin: None,
            files,
        })?,
    );
    let version = DataVersion {
        sha256: manifest.sha256,
        files: 1,
        size_bytes: file.size_bytes,
    };
    let input = DataInput {
        source: format!("{name}@{number}"),
        version: Some(version.clone()),
    };
    spec.launch.data.insert("train".to_owned(), input);
    world.data_sets.push(DataSetVersion {
        tenant: person.tenant.to_string(),
        name: name.to_owned(),
        number,
        version,
        source: None,
        user: person.user.to_string(),
        created_us: world.now_us,
    });
    Ok(())
}

/// Trains the next version of the ranker, and takes it through its canary.
fn release_ranker(world: &mut World, name: &str, branch: &str, rate: f64) -> Result<()> {
    let person = RANKING.person(1)?;
    let mut spec = RANKING.spec(
        name,
        &format!("train.py --lr={rate} --batch_size=64 --epochs=30"),
        (GENERAL, 2),
        140,
    )?;
    check_out(world, &mut spec, branch)?;
    attach_new_data(world, &person, &mut spec, "clicks")?;
    let run = person.submit(world, spec)?;
    world.wait_for_end(run)?;
    let version = deploy(world, &person, &RANKER, run, Goal::Production, None)?;
    for canary_percent in CANARY_WEIGHTS_PERCENT {
        world.wait_minutes(10)?;
        let seen = "errors and latency were no higher than in production".to_owned();
        let verdict = commands::JudgeCanary {
            model: RANKER.name.parse()?,
            version,
            canary_percent,
            is_good: true,
            seen,
        };
        world.apply(LEADER, Command::JudgeCanary(verdict))?;
    }
    Ok(())
}

/// Registers the model of a run, requests its release, and returns its version.
fn deploy(
    world: &mut World,
    person: &Person,
    model: &Model,
    run: RunId,
    goal: Goal,
    replicas: Option<u32>,
) -> Result<u64> {
    let run = world.state.runs()[&run].clone();
    let mut tags = run.spec.tags.clone();
    tags.retain(|key, _| key != PIPELINE_TAG && key != STEP_TAG);
    let last_known = world
        .models
        .iter()
        .filter(|one| one.model == model.name)
        .count() as u64;
    let version = last_known + 1;
    let Person { user, tenant, role } = person.clone();
    let number = commands::NumberModel {
        model: model.name.parse()?,
        tenant: tenant.clone(),
        run: run.id.to_string(),
        last_known,
    };
    world.apply(&person.actor(), Command::NumberModel(number))?;
    let weights = json!(BTreeMap::from(
        model.columns.map(|(name, weight, _)| (name, weight))
    ));
    let files = [
        ("example.json", model.example()),
        ("manifest.json", model.manifest()),
        ("weights.json", weights),
    ]
    .map(|(path, content)| world.files.add(path, content.to_string()));
    let script = Script::of(&run);
    let request = Box::new(DeployRequest {
        model: model.name.parse()?,
        version,
        framework: FRAMEWORK.to_owned(),
        files_sha256: world.files.add("list", serde_json::to_vec(&files)?).sha256,
        source_sha256: run.spec.source_sha256.clone(),
        score: Some(Score {
            metric: "val_accuracy".to_owned(),
            value: script.metrics(script.epochs()).val_accuracy,
            flaw: None,
        }),
        goal,
        pool: Some(GENERAL.parse()?),
        tags,
        is_stateful: false,
        bypass_pipeline: false,
        awaits_measure: false,
        overrides: ServingOverrides {
            replicas,
            ..ServingOverrides::default()
        },
        reason: replicas
            .map(|_| "only the nightly planning job calls it, and that job retries".to_owned()),
        service: None,
        timeout_ms: None,
        cors_origins: Vec::new(),
        unhealthy_timeout_ms: None,
        max_body_bytes: None,
        spender: None,
        access: None,
    });
    world.models.push(NewVersion {
        model: model.name.to_owned(),
        author: author(&run),
        run: run.id.to_string(),
        framework: FRAMEWORK.to_owned(),
        manifest: model.manifest(),
        files: files.to_vec(),
        above: last_known,
        key: run.id.to_string(),
    });
    world.apply(
        &person.actor(),
        Command::Deploy(commands::Deploy {
            request,
            tenant,
            user,
            role,
            token: None,
        }),
    )?;
    Ok(version)
}

/// Adds a day of requests to the ranker, with their peak in the afternoon.
fn record_traffic(world: &mut World) -> Result<()> {
    let served = world
        .state
        .deployments()
        .values()
        .find_map(|one| Some((one.model.clone(), one.production?)));
    let (model, version) = served.context("no model is in production")?;
    let mut random = Rng::with_seed(2);
    let row = |minutes_ago: u64| {
        let from_us = (world.end_us / MINUTE_US - minutes_ago) * MINUTE_US;
        let load = 1.0 - 0.6 * (TAU * ((from_us % DAY_US) as f64 / DAY_US as f64 - 0.125)).cos();
        TrafficRow {
            model: model.clone(),
            version,
            from_us,
            until_us: from_us + MINUTE_US,
            requests: (load * f64::from(random.u32(2_250..2_550))) as u64,
            errors: u64::from(random.u32(..25) == 0),
            p50_us: random.u64(7_600..8_400),
            p99_us: (load * 9_000.0) as u64 + random.u64(18_000..24_000),
        }
    };
    let rows = (1..24 * 60).rev().map(row).collect();
    world
        .apply(LEADER, Command::KeepTraffic(commands::KeepTraffic { rows }))
        .map(drop)
}
