//! Tests the results for a small trace, that the planner cannot see future durations, and input validation.

use super::*;
use platform_spec::PoolOrder;
use std::fmt::Write as _;

const JOBS: &str = include_str!("tests/philly/jobs.csv");
const CLUSTER: &str = include_str!("tests/philly/cluster.json");
const HEADER: &str = "job_id,submit,tenant,gpus,duration\n";
const TIME_SHARED: PoolSettings = PoolSettings {
    order: PoolOrder::LeastAttained,
    age_bound_ms: None,
    shares_time_across_tenants: true,
};

fn cluster(json: &str) -> Cluster {
    Cluster::read(json.as_bytes(), "cluster.json").expect("valid cluster")
}

fn trace(csv: &str) -> Trace {
    Trace::read(csv.as_bytes(), "jobs.csv").expect("valid trace")
}

fn replay(trace: &Trace, cluster: &Cluster) -> Outcome {
    let history = Trace::default();
    simulate(trace, cluster, &history, TIME_SHARED, &mut |_| {}).expect("valid input")
}

fn schedule(trace: &Trace, cluster: &Cluster) -> String {
    let mut written = Vec::new();
    let outcome = replay(trace, cluster);
    write_schedule(&mut written, trace, cluster, &outcome).expect("in-memory write");
    String::from_utf8(written).expect("valid UTF-8")
}

#[test]
fn philly_sample_report_matches_snapshot() {
    let (trace, cluster) = (trace(JOBS), cluster(CLUSTER));
    let report = Report::new(&trace, &cluster, &replay(&trace, &cluster));
    insta::assert_json_snapshot!("philly", report);
}

#[test]
fn runs_complete_on_fewest_nodes_without_oversubscription() {
    let (trace, cluster) = (trace(JOBS), cluster(CLUSTER));
    let outcome = replay(&trace, &cluster);
    // At equal times, releases sort before allocations.
    let mut changes: Vec<(u64, bool, u32, u32)> = Vec::new();
    for (run, replayed) in trace.runs.iter().zip(&outcome.runs) {
        let mut before_us = run.submitted_us as u64;
        let mut ran_us = 0;
        for segment in &replayed.segments {
            assert!(segment.start_us >= before_us && segment.end_us > segment.start_us);
            before_us = segment.end_us;
            ran_us += segment.end_us - segment.start_us;
            let gpus: u32 = segment.nodes.iter().map(|(_, gpus)| gpus).sum();
            assert_eq!(gpus, run.gpus);
            assert_eq!(segment.nodes.len(), run.gpus.div_ceil(8) as usize);
            for (node, gpus) in &segment.nodes {
                changes.push((segment.start_us, true, *node, *gpus));
                changes.push((segment.end_us, false, *node, *gpus));
            }
        }
        assert_eq!(
            ran_us,
            run.duration_us + replayed.overhead_us,
            "{}",
            run.name
        );
    }
    changes.sort_unstable();
    let mut used = vec![0_u32; cluster.nodes.len()];
    for (_, allocates, node, gpus) in changes {
        let used = &mut used[node as usize];
        *used = if allocates {
            *used + gpus
        } else {
            *used - gpus
        };
        assert!(*used <= 8);
    }
}

#[test]
fn scheduler_does_not_use_durations_of_runs_that_have_not_ended() {
    let (trace, cluster) = (trace(JOBS), cluster(CLUSTER));
    let baseline = replay(&trace, &cluster);
    for at_us in [40_000_000_000_u64, 170_000_000_000, 400_000_000_000] {
        let mut other = trace.clone();
        let mut changed = 0;
        for (position, (run, replayed)) in other.runs.iter_mut().zip(&baseline.runs).enumerate() {
            if replayed.ended_us() <= at_us {
                continue;
            }
            let ran_us: u64 = replayed
                .segments
                .iter()
                .map(|segment| {
                    segment
                        .end_us
                        .min(at_us)
                        .saturating_sub(segment.start_us.min(at_us))
                })
                .sum();
            let left_us = run.duration_us.saturating_sub(ran_us);
            let factor = [0, 1, 5, 40][position % 4];
            run.duration_us = ran_us + 61_000_000 + left_us * factor / 2;
            changed += 1;
        }
        assert!(changed > 0, "no unfinished runs at {at_us}");
        let after = replay(&other, &cluster);
        for (position, run) in trace.runs.iter().enumerate() {
            if run.submitted_us as u64 > at_us {
                continue;
            }
            let segments_before = |outcome: &Outcome| -> Vec<Segment> {
                outcome.runs[position]
                    .segments
                    .iter()
                    .filter(|segment| segment.start_us < at_us)
                    .map(|segment| {
                        // Mask end times after the cutoff, because they may differ between the two replays.
                        let end_us = match segment.end_us {
                            end_us if end_us <= at_us => end_us,
                            _ => u64::MAX,
                        };
                        Segment {
                            end_us,
                            ..segment.clone()
                        }
                    })
                    .collect()
            };
            assert_eq!(
                segments_before(&baseline),
                segments_before(&after),
                "{} at {at_us}",
                run.name
            );
        }
    }
}

#[test]
fn run_rounded_up_to_equal_gpus_per_node_uses_quota_only_for_requested_gpus() {
    let cluster = cluster(
        r#"{"mode": "shared", "nodes": [{"prefix": "n", "count": 3, "gpus": 8}],
            "tenants": {"x": {"quota": 16}, "y": {"quota": 8}}}"#,
    );
    // Both runs of tenant `x` are within its quota of 16 GPUs, so tenant `y` cannot reclaim anything.
    let trace = trace(&format!("{HEADER}1,0,x,12,100\n2,0,x,4,100\n3,1,y,8,10\n"));
    insta::assert_snapshot!(schedule(&trace, &cluster), @r"
    job_id,segment,start,end,nodes
    1,0,0,100,n0000:8;n0001:4
    2,0,0,100,n0002:4
    3,0,100,110,n0000:8
    ");
}

#[test]
fn partitioned_cluster_has_one_pool_per_tenant() {
    let cluster = cluster(
        r#"{"mode": "partition", "nodes": [{"id": "a", "gpus": 8, "tenant": "x"},
            {"prefix": "b", "count": 1, "gpus": 4, "tenant": "y"}],
            "tenants": {"x": {"quota": 4}, "y": {"quota": 4}}}"#,
    );
    let trace = trace(&format!(
        "{HEADER}1,0,x,8,10\n2,0,y,4,10\n3,1,y,1,5\n4,0,x,1,5\n"
    ));
    insta::assert_snapshot!(schedule(&trace, &cluster), @r"
    job_id,segment,start,end,nodes
    1,0,0,10,a:8
    2,0,0,10,b0000:4
    3,0,10,15,b0000:1
    4,0,10,15,a:1
    ");
}

#[test]
fn owner_reclaims_after_minimum_run_time() {
    let cluster = cluster(
        r#"{"mode": "shared", "nodes": [{"id": "a", "gpus": 8}],
            "tenants": {"x": {"quota": 0}, "y": {"quota": 8}}}"#,
    );
    let trace = trace(&format!("{HEADER}1,0.25,x,8,100\n2,10.5,y,8,10\n"));
    insta::assert_snapshot!(schedule(&trace, &cluster), @r"
    job_id,segment,start,end,nodes
    1,0,0.25,30.25,a:8
    1,1,40.25,140.25,a:8
    2,0,30.25,40.25,a:8
    ");
}

#[test]
fn run_without_checkpoints_is_not_time_sliced_and_starts_over_when_reclaimed() {
    let cluster = cluster(
        r#"{"mode": "shared", "nodes": [{"id": "a", "gpus": 8}],
            "tenants": {"x": {"quota": 0}, "y": {"quota": 8}}}"#,
    );
    let mut trace = trace(&format!(
        "{HEADER}1,0,x,8,7200\n2,1000,x,8,10\n3,3600,y,8,10\n"
    ));
    trace.disable_checkpoints(1.0);

    insta::assert_snapshot!(schedule(&trace, &cluster), @r"
    job_id,segment,start,end,nodes
    1,0,0,3600,a:8
    1,1,3620,10820,a:8
    2,0,3610,3620,a:8
    3,0,3600,3610,a:8
    ");
    let report = Report::new(&trace, &cluster, &replay(&trace, &cluster));
    assert_eq!(report.lost_gpu_hours.to_string(), "8");
}

#[test]
fn assumptions_state_order_and_runs_without_checkpoints() {
    let mut trace = trace(JOBS);
    for (share, expected) in [
        (0.0, "Every run can"),
        (0.5, "264 of 527"),
        (1.0, "527 of 527"),
    ] {
        trace.disable_checkpoints(share);
        let text = assumptions(&trace, &cluster(CLUSTER), TIME_SHARED).join(" ");
        assert!(
            text.contains(expected) && text.contains("least-attained"),
            "{text}"
        );
    }
}

#[test]
fn preemption_adds_exact_overhead() {
    let cluster = cluster(
        r#"{"mode": "shared", "nodes": [{"id": "a", "gpus": 8}],
            "tenants": {"x": {"quota": 0}, "y": {"quota": 8}}}"#,
    );
    let trace = trace(&format!("{HEADER}1,0.25,x,8,100\n2,50.5,y,8,10\n"));
    insta::assert_snapshot!(schedule(&trace, &cluster), @r"
    job_id,segment,start,end,nodes
    1,0,0.25,50.5,a:8
    1,1,60.5,140.25,a:8
    2,0,50.5,60.5,a:8
    ");
}

#[test]
fn shortest_predicted_order_uses_durations_learned_from_history() {
    let cluster = cluster(
        r#"{"mode": "shared", "nodes": [{"id": "a", "gpus": 1}], "tenants": {"x": {"quota": 1}}}"#,
    );
    let history = "job_id,submit,tenant,gpus,duration,name\n\
        h1,-9000,x,1,900,long\nh2,-8000,x,1,900,long\nh3,-7000,x,1,900,long\n\
        h4,-6000,x,1,60,short\nh5,-5000,x,1,60,short\nh6,-4000,x,1,60,short\n";
    let jobs = "job_id,submit,tenant,gpus,duration,name\n\
        first,0,x,1,10,other\na,1,x,1,900,long\nb,2,x,1,60,short\n";
    let history = Trace::read_history(history.as_bytes(), "before.csv").expect("valid history");
    let settings = PoolSettings {
        order: PoolOrder::ShortestPredicted,
        ..TIME_SHARED
    };
    let ends = |history: &Trace| -> Vec<u64> {
        simulate(&trace(jobs), &cluster, history, settings, &mut |_| {})
            .expect("valid input")
            .runs
            .iter()
            .map(|run| run.ended_us() / 1_000_000)
            .collect()
    };
    assert_eq!(ends(&Trace::default()), [10, 910, 970]);
    assert_eq!(ends(&history), [10, 970, 70]);
}

#[test]
fn predicted_duration_column_orders_the_queue() {
    let cluster = cluster(
        r#"{"mode": "shared", "nodes": [{"id": "a", "gpus": 1}], "tenants": {"x": {"quota": 1}}}"#,
    );
    let jobs = trace(
        "job_id,submit,tenant,gpus,duration,pred\nfirst,0,x,1,10,\na,1,x,1,900,800\nb,2,x,1,60,70\n",
    );
    let settings = PoolSettings {
        order: PoolOrder::ShortestPredicted,
        ..TIME_SHARED
    };
    let outcome = simulate(&jobs, &cluster, &Trace::default(), settings, &mut |_| {}).unwrap();
    let ends: Vec<_> = outcome
        .runs
        .iter()
        .map(|run| run.ended_us() / 1_000_000)
        .collect();
    assert_eq!(ends, [10, 970, 70]);
}

#[test]
fn invalid_trace_error_lists_allowed_values() {
    let mut said = String::new();
    for rows in [
        "",
        "job_id,submit,tenant\n",
        HEADER,
        "job_id,submit,tenant,gpus,duration\nx,-1,a,1,1\n",
        "job_id,submit,tenant,gpus,duration\nx,soon,a,1,1\n",
        "job_id,submit,tenant,gpus,duration\nx,0,a,0,1\n",
        "job_id,submit,tenant,gpus,duration\nx,0,a,1.5,1\n",
        "job_id,submit,tenant,gpus,duration\nx,0,a,1,-3\n",
        "job_id,submit,tenant,gpus,duration\nx,0,,1,1\n",
        "job_id,submit,tenant,gpus,duration\nx,0,a,1,1\nx,2,a,1,1\n",
        "job_id,submit,tenant,gpus,duration\nx,0,a\n",
    ] {
        let rejection = Trace::read(rows.as_bytes(), "jobs.csv").expect_err("invalid trace");
        writeln!(
            said,
            "{} | {}",
            rejection.message,
            rejection.allowed.unwrap_or_default()
        )
        .expect("in-memory write");
    }
    insta::assert_snapshot!(said);
}

#[test]
fn invalid_cluster_error_lists_allowed_values() {
    let mut said = String::new();
    let nodes = r#""nodes": [{"id": "a", "gpus": 1}]"#;
    for json in [
        "{".to_owned(),
        r#"{"mode": "other", "nodes": [], "tenants": {}}"#.to_owned(),
        r#"{"mode": "shared", "nodes": [], "tenants": {"x": {"quota": 1}}}"#.to_owned(),
        r#"{"mode": "shared", "nodes": [{"gpus": 1}], "tenants": {"x": {"quota": 1}}}"#.to_owned(),
        r#"{"mode": "shared", "nodes": [{"id": "a", "gpus": 1}, {"id": "a", "gpus": 1}],
            "tenants": {"x": {"quota": 1}}}"#
            .to_owned(),
        r#"{"mode": "shared", "nodes": [{"count": 4000000000, "gpus": 1}],
            "tenants": {"x": {"quota": 1}}}"#
            .to_owned(),
        r#"{"mode": "shared", "nodes": [{"id": "a", "gpus": 4000000000}],
            "tenants": {"x": {"quota": 1}}}"#
            .to_owned(),
        format!(r#"{{"mode": "shared", {nodes}, "tenants": {{}}}}"#),
        format!(r#"{{"mode": "shared", {nodes}, "tenants": {{"x": {{"quota": -1}}}}}}"#),
        format!(
            r#"{{"mode": "shared", {nodes}, "tenants": {{"x": {{"quota": 1}}}},
                "preempt_overhead": {{"many": 1}}}}"#
        ),
    ] {
        let rejection =
            Cluster::read(json.as_bytes(), "cluster.json").expect_err("invalid cluster");
        writeln!(
            said,
            "{} | {}",
            rejection.message,
            rejection.allowed.unwrap_or_default()
        )
        .expect("in-memory write");
    }
    insta::assert_snapshot!(said);
}

#[test]
fn rejects_unschedulable_runs_before_replay() {
    let cluster = cluster(
        r#"{"mode": "shared", "nodes": [{"prefix": "n", "count": 2, "gpus": 8}],
            "tenants": {"x": {"quota": 16}}}"#,
    );
    let mut said = String::new();
    for row in ["1,0,y,1,1", "1,0,x,17,1"] {
        let trace = trace(&format!("{HEADER}{row}\n"));
        let history = Trace::default();
        let rejection =
            simulate(&trace, &cluster, &history, TIME_SHARED, &mut |_| {}).expect_err("bad run");
        writeln!(
            said,
            "{} | {}",
            rejection.message,
            rejection.allowed.unwrap_or_default()
        )
        .expect("in-memory write");
    }
    insta::assert_snapshot!(said, @r#"
    run "1" has unknown tenant "y" | x
    run "1" requests 17 GPUs and was rejected: 3 nodes are asked for, and pool pool-0 has 2 that can hold a member | 
    "#);
}

#[test]
fn reads_gzipped_trace() {
    use std::io::Write as _;
    let mut gzipped = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzipped.write_all(JOBS.as_bytes()).expect("in-memory write");
    let gzipped = gzipped.finish().expect("in-memory write");
    assert_eq!(
        Trace::read(gzipped.as_slice(), "jobs.csv.gz").expect("valid trace"),
        trace(JOBS)
    );
    assert!(Trace::read(&gzipped[..gzipped.len() / 2], "jobs.csv.gz").is_err());
}
