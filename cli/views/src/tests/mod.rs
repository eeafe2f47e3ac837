//! Snapshots of complete views, from fixed values and a fixed time.

pub mod fixtures;

use crate::runs::plan::{self, Upload};
use cli_output::Paint;
use fixtures::*;
use platform_proto::http::*;

const COLOUR: Paint = Paint {
    on: true,
    columns: None,
};
const NARROW: Paint = Paint {
    on: false,
    columns: Some(80),
};
const PLAIN: Paint = Paint {
    on: false,
    columns: None,
};

#[test]
fn renders_run_views() {
    let list = RunList {
        runs: vec![waiting(), run()],
        arrays: Vec::new(),
        next: Some("run-17".to_owned()),
        notice: None,
    };
    insta::assert_snapshot!("runs_list", crate::runs(&list, NOW_US, PLAIN));
    insta::assert_snapshot!(
        "runs_list_empty",
        crate::runs(
            &RunList {
                runs: Vec::new(),
                arrays: Vec::new(),
                next: None,
                notice: None,
            },
            NOW_US,
            PLAIN
        )
    );
    let elsewhere = RunList {
        runs: vec![waiting_for_pools(), in_fallback_pool()],
        arrays: Vec::new(),
        next: None,
        notice: None,
    };
    insta::assert_snapshot!("runs_list_in_pools", crate::runs(&elsewhere, NOW_US, PLAIN));
    insta::assert_snapshot!(
        "runs_show_in_a_later_pool",
        crate::run(Some(&in_fallback_pool()), None, NOW_US, PLAIN)
    );
    insta::assert_snapshot!(
        "runs_list_colour",
        crate::runs(&list, NOW_US, COLOUR).replace('\x1b', "ESC")
    );
    let narrow = crate::runs(&list, NOW_US, NARROW);
    assert!(
        narrow.lines().all(|line| line.chars().count() <= 80),
        "{narrow}"
    );
    insta::assert_snapshot!("runs_list_in_80_columns", narrow);
    insta::assert_snapshot!(
        "runs_show",
        crate::run(Some(&run()), Some(&tracked()), NOW_US, PLAIN)
    );
    insta::assert_snapshot!(
        "runs_show_waiting",
        crate::run(Some(&waiting()), None, NOW_US, PLAIN)
    );
    let failed = TrackedRun {
        error: Some("Traceback:\n  line 1\nValueError: x\x1b[2J".to_owned()),
        status: "failed".to_owned(),
        ..tracked()
    };
    insta::assert_snapshot!(
        "runs_show_tracked_elsewhere",
        crate::run(None, Some(&failed), NOW_US, PLAIN)
    );
    insta::assert_snapshot!(
        "runs_list_tracked",
        crate::tracked_list(
            &TrackedList {
                runs: vec![tracked()],
                next: None,
            },
            NOW_US,
            PLAIN
        )
    );
    let other = TrackedRun {
        run: "run-18".to_owned(),
        params: Default::default(),
        ..tracked()
    };
    insta::assert_snapshot!(
        "runs_list_where",
        crate::search_results(
            &[tracked(), other],
            &["metrics.loss".to_owned()],
            NOW_US,
            PLAIN
        )
    );
    insta::assert_snapshot!(
        "runs_compare",
        crate::comparison(
            &[(Some(run()), Some(tracked())), (Some(waiting()), None)],
            NOW_US,
            PLAIN
        )
    );
    let explanation = Explanation {
        run: "run-18".to_owned(),
        state: "queued".to_owned(),
        tier: "waiting-for-capacity".to_owned(),
        summary: "no node has 2 free A100-80G".to_owned(),
        reasons: vec!["3 of 4 nodes: model mismatch".to_owned()],
        queue_ahead: 2,
        outlook: Some(start_estimate()),
        hint: Some("see who holds them: platform runs list --state running".to_owned()),
    };
    insta::assert_snapshot!(
        "runs_explain",
        crate::explanation(&explanation, NOW_US, PLAIN)
    );
    let unknown = Explanation {
        outlook: Some(StartEstimate::default()),
        ..explanation
    };
    insta::assert_snapshot!(
        "runs_explain_unknown",
        crate::explanation(&unknown, NOW_US, PLAIN)
    );
}

#[test]
fn renders_cluster_cost_and_model_views() {
    insta::assert_snapshot!(
        "nodes_list",
        crate::nodes(
            &NodeList {
                nodes: vec![node()]
            },
            PLAIN
        )
    );
    insta::assert_snapshot!("nodes_show", crate::node(&node(), PLAIN));
    let change = NodeChange {
        node: node(),
        affected_runs: vec!["run-17".to_owned()],
        dry_run: true,
    };
    insta::assert_snapshot!("nodes_drain_dry_run", crate::node_change(&change, PLAIN));
    let pool = PoolView {
        max_time_limit_ms: None,
        name: "default".to_owned(),
        description: "the first".to_owned(),
        order: "least-attained".to_owned(),
        age_bound_ms: Some(43_200_000),
        nodes: 1,
        devices: [("A100-80G".to_owned(), 2)].into(),
        gpu_milli: 2000,
        used_milli: 500,
        waiting: 1,
        simulated: true,
        provisioning: None,
    };
    insta::assert_snapshot!("pools_list", crate::pools(&[pool], PLAIN));
    let tenant = TenantView {
        owns: Vec::new(),
        foreign_tag_uses: Vec::new(),
        name: "nlp".to_owned(),
        created_us: NOW_US - 3_600_000_000,
        parent: Some("research".to_owned()),
        weight: 2,
        live_runs: 2,
        quotas: vec![quota()],
        exceptions: vec![ExceptionView {
            exception: "writable-root".to_owned(),
            reason: "the simulator writes beside its own program".to_owned(),
            by: "user:grace".to_owned(),
            since_us: NOW_US - 7_200_000_000,
        }],
    };
    insta::assert_snapshot!(
        "tenants_list",
        crate::tenants(
            &TenantList {
                tenants: vec![tenant.clone()]
            },
            NOW_US,
            PLAIN
        )
    );
    insta::assert_snapshot!("tenants_show", crate::tenant(&tenant, PLAIN));
    let secrets = SecretList {
        secrets: vec![SecretView {
            needed_by: Vec::new(),
            name: "HF_TOKEN".to_owned(),
            tenant: "nlp".to_owned(),
            set_us: NOW_US - 7_200_000_000,
            set_by: "user:ada".to_owned(),
        }],
    };
    insta::assert_snapshot!("secrets_list", crate::secrets(&secrets, NOW_US, PLAIN));
    let without_line = QuotaView {
        tenant: "guests".to_owned(),
        gpu_milli: None,
        limit_milli: None,
        borrowed_milli: 2500,
        lent_milli: 0,
        waiting_milli: 4000,
        ..quota()
    };
    insta::assert_snapshot!(
        "quotas_list",
        crate::quotas(&[quota(), without_line], PLAIN)
    );
    let utc = &platform_spec::Zone::default();
    insta::assert_snapshot!(
        "budgets",
        crate::budgets(&[budget(), tag_budget()], utc, PLAIN)
    );
    insta::assert_snapshot!("budgets_none", crate::budgets(&[], utc, PLAIN));
    insta::assert_snapshot!("budget_show", crate::budget(&budget(), utc));
    insta::assert_snapshot!("budget_set_dry_run", crate::budget(&tag_budget(), utc));
    insta::assert_snapshot!("quotas_set_dry_run", crate::preempts(&[preempted()]));
    insta::assert_snapshot!("policy_show", crate::policy(&policy(), utc));
    insta::assert_snapshot!("cost_table", crate::cost(&cost(), utc, PLAIN));
    insta::assert_snapshot!("cost_csv", crate::cost_csv(&cost()));
    insta::assert_snapshot!("adoption_table", crate::adoption(&adoption(), PLAIN));
    insta::assert_snapshot!("adoption_csv", crate::adoption_csv(&adoption()));
    let whoami = Whoami {
        memberships: Vec::new(),
        user: "ada".to_owned(),
        tenant: "nlp".to_owned(),
        role: "member".to_owned(),
        token: "token-3".to_owned(),
        server_version: "0.1.0".to_owned(),
        simulated: true,
        currency: "EUR".to_owned(),
        tenants: None,
        sample_data: false,
    };
    insta::assert_snapshot!("whoami", crate::whoami(&whoami, "http://127.0.0.1:7477"));
    let token = |id: &str, expires_us, revoked| TokenView {
        budget: None,
        max_gpu_milli: None,
        delegated: false,
        suspended: false,
        actions: Vec::new(),
        dependents: Vec::new(),
        id: id.to_owned(),
        user: "ada".to_owned(),
        tenant: "nlp".to_owned(),
        role: "member".to_owned(),
        created_us: NOW_US - 3_600_000_000,
        expires_us,
        revoked,
        owner: Some("root@default".to_owned()),
        last_used_us: (!revoked).then_some(NOW_US - 120_000_000),
    };
    let tokens = vec![
        token("token-3", None, false),
        token("token-2", Some(NOW_US - 1), false),
        token("token-1", None, true),
    ];
    insta::assert_snapshot!(
        "tokens_list",
        crate::tokens(&TokenList { tokens }, NOW_US, PLAIN)
    );
    let model = ModelView {
        name: "digits".to_owned(),
        tenant: "nlp".to_owned(),
        versions: vec![
            ModelVersion {
                version: 2,
                ..version()
            },
            version(),
        ],
        contents_hidden: false,
    };
    insta::assert_snapshot!("models_show", crate::model(&model, NOW_US, PLAIN));
    insta::assert_snapshot!(
        "models_list",
        crate::models(
            &ModelList {
                models: vec![model]
            },
            NOW_US,
            PLAIN
        )
    );
    insta::assert_snapshot!(
        "artifacts_list",
        crate::artifacts(&tracked().artifacts, PLAIN)
    );
}

#[test]
fn shows_uuids_of_real_devices() {
    let mut node = node();
    for device in &mut node.devices {
        device.simulated = false;
        device.id = format!("GPU-{}", device.index + 7);
    }
    let text = crate::node(&node, PLAIN);
    assert!(text.contains("\nUUIDs\n  0  GPU-7\n  1  GPU-8\n"), "{text}");
}

#[test]
fn renders_plan_and_summary() {
    let upload = Upload {
        files: 3,
        folder_bytes: 12_345,
        packed_bytes: 4_321,
        stored: false,
        excludes_outputs: false,
    };
    insta::assert_snapshot!("plan_waiting", plan::plan(&planned(), Some(&upload), PLAIN));
    let looked_ahead = SubmitResponse {
        outlook: Some(start_estimate()),
        ..planned()
    };
    insta::assert_snapshot!(
        "plan_dry_run",
        plan::dry_run(&looked_ahead, Some(&upload), NOW_US, PLAIN)
    );
    let now = SubmitResponse {
        starts_now: true,
        waits_because: None,
        queue_ahead: 0,
        warnings: Vec::new(),
        simulated: false,
        ..planned()
    };
    let elsewhere = SubmitResponse {
        spec: waiting_for_pools().spec,
        defaulted: Vec::new(),
        starts_in_pool: Some("t4".to_owned()),
        ..now.clone()
    };
    insta::assert_snapshot!(
        "plan_starts_now_in_a_later_pool",
        plan::plan(&elsewhere, None, PLAIN)
    );
    insta::assert_snapshot!(
        "plan_starts_now",
        plan::plan(
            &now,
            Some(&Upload {
                stored: true,
                ..upload
            }),
            PLAIN
        )
    );
    insta::assert_snapshot!(
        "summary_succeeded",
        plan::summary(&run(), Some(&tracked()), Some(&cost()), PLAIN)
    );
    // Simulates a crash in `python train.py | tee log`. The run's log is its only artifact.
    let behind_a_pipe = TrackedRun {
        error: Some("Traceback:\n  line 1\nValueError: x\n".to_owned()),
        artifacts: vec![Artifact {
            path: "logs/attempt-1-member-0.log".to_owned(),
            ..tracked().artifacts[0].clone()
        }],
        ..tracked()
    };
    insta::assert_snapshot!(
        "summary_of_a_crash_behind_a_pipe",
        plan::summary(&run(), Some(&behind_a_pipe), None, PLAIN)
    );
    let failed = RunView {
        state: "failed".to_owned(),
        exit_code: Some(3),
        detail: Some("exited with 3".to_owned()),
        ..run()
    };
    insta::assert_snapshot!("summary_failed", plan::summary(&failed, None, None, PLAIN));
}

#[test]
fn renders_arrays_and_element_parameters() {
    let list = RunList {
        runs: vec![run(), element()],
        arrays: vec![array()],
        next: None,
        notice: None,
    };
    insta::assert_snapshot!("runs_list_with_an_array", crate::runs(&list, NOW_US, PLAIN));
    insta::assert_snapshot!("array", crate::array(&array(), PLAIN));
    insta::assert_snapshot!(
        "run_of_an_array",
        crate::run(Some(&element()), None, NOW_US, PLAIN)
    );
    let sets = (0..3).map(|depth| [("depth".to_owned(), serde_json::json!(depth))].into());
    let swept = SubmitResponse {
        elements: Some(ElementCount {
            size: 100,
            most_alive: Some(8),
            first_parameters: sets.collect(),
            objective: None,
        }),
        ..planned()
    };
    insta::assert_snapshot!("plan_of_a_sweep", plan::plan(&swept, None, PLAIN));
}
