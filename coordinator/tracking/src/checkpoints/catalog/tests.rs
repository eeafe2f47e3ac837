//! Tests when a checkpoint is complete, which checkpoints are kept, and which are restored.

use super::*;
use proptest::prelude::*;

/// Builds a single-file shard with the fake hash `STEP.RANK`.
fn shard(step: i64, rank: u32, count: u32, path: &str) -> Shard {
    let saved_us = step as u64 * 100 + u64::from(rank);
    Shard {
        attempt: 1,
        member: rank,
        rank,
        step: Some(step),
        count,
        saved_us,
        paths: vec![path.to_owned()],
        files: vec![CheckpointFile {
            path: path.to_owned(),
            sha256: format!("{step}.{rank}"),
            size_bytes: 1,
            modified_us: saved_us,
            link: None,
        }],
        ..Shard::default()
    }
}

fn catalog(shards: impl IntoIterator<Item = Shard>) -> Catalog {
    let mut catalog = Catalog::default();
    shards.into_iter().for_each(|shard| catalog.add(shard));
    catalog
}

fn restored(catalog: &mut Catalog, node_rank: u32) -> Vec<String> {
    let files = catalog.plan(2, node_rank, 0, None).files;
    files
        .iter()
        .map(|file| format!("{}@{}", file.path, file.sha256))
        .collect()
}

#[test]
fn retains_last_two_checkpoints_and_restores_newest() {
    let mut catalog = catalog((8..12).map(|step| shard(step, 0, 1, &format!("step-{step}.pt"))));
    let steps: Vec<_> = catalog.views().iter().map(|view| view.step).collect();
    assert_eq!(steps, [Some(11), Some(10)]);
    assert_eq!(restored(&mut catalog, 0), ["step-11.pt@11.0"]);
}

#[test]
fn restores_rarely_logged_path_from_older_checkpoint() {
    let last = (2..9).map(|step| shard(step, 0, 1, "last.pt"));
    let mut catalog = catalog([shard(1, 0, 1, "best.pt")].into_iter().chain(last));
    assert_eq!(restored(&mut catalog, 0), ["best.pt@1.0", "last.pt@8.0"]);
}

#[test]
fn rarely_saved_best_model_file_does_not_prevent_restoring_latest_checkpoint() {
    let calls = [(1, "last.pt"), (1, "best.pt"), (2, "last.pt")];
    let mut not_improved = catalog(calls.map(|(step, path)| shard(step, 0, 1, path)));
    assert_eq!(
        restored(&mut not_improved, 0),
        ["best.pt@1.0", "last.pt@2.0"]
    );

    let logged_late = Shard {
        saved_us: 900,
        ..shard(2, 0, 1, "best.pt")
    };
    let plan = catalog([shard(4, 0, 1, "last.pt"), logged_late]).plan(2, 0, 0, None);
    assert_eq!(
        (plan.path_by_rank[&0].as_str(), plan.files.len()),
        ("last.pt", 2)
    );
}

#[test]
fn restore_does_not_mix_steps_if_newest_checkpoint_is_incomplete() {
    let mut catalog = catalog(
        [(1, "model"), (1, "optimizer"), (2, "model")].map(|(step, path)| shard(step, 0, 1, path)),
    );
    assert_eq!(restored(&mut catalog, 0), ["model@1.0", "optimizer@1.0"]);
}

#[test]
fn all_nodes_restore_same_checkpoint_even_if_newer_one_completes_meanwhile() {
    let mut catalog = catalog([
        shard(1, 0, 1, "a"),
        shard(1, 1, 2, "b"),
        shard(2, 0, 1, "a"),
    ]);
    assert_eq!(restored(&mut catalog, 0), ["a@1.0", "b@1.1"]);
    catalog.add(shard(2, 1, 2, "b"));
    assert_eq!(restored(&mut catalog, 1), ["a@1.0", "b@1.1"]);
    assert_eq!(
        catalog.resumes[0].describe(|at| at.to_string()),
        "resumed from step 1, saved 100 (the last checkpoint has 1 of 2 shards)"
    );
    assert_eq!(catalog.saved_us[&1], 100);
}

#[test]
fn nodes_sharing_a_path_restore_their_own_file() {
    let mut catalog = catalog([shard(1, 0, 1, "state"), shard(1, 1, 2, "state")]);
    assert_eq!(restored(&mut catalog, 0), ["state@1.0"]);
    assert_eq!(restored(&mut catalog, 1), ["state@1.1"]);
}

#[test]
fn groups_folder_snapshots_by_save_time() {
    let snapshot = |(step, rank, path)| Shard {
        step: None,
        tolerance_us: Some(50),
        ..shard(step, rank, rank + 1, path)
    };
    let mut catalog = catalog([(1, 0, "a"), (1, 1, "b"), (2, 0, "a"), (3, 1, "b")].map(snapshot));
    assert_eq!(restored(&mut catalog, 0), ["a@1.0", "b@1.1"]);
}

#[test]
fn uses_inherited_checkpoint_until_run_saves_its_own() {
    let mut own = Catalog::default();
    assert!(!own.inherit("run-1", &Catalog::default()));
    assert!(own.inherit(
        "run-1",
        &catalog([shard(7, 0, 2, "s0"), shard(7, 1, 2, "s1")])
    ));
    assert_eq!(
        own.plan(1, 0, 0, None).resume.describe(|at| at.to_string()),
        "resumed from step 7 of run-1, saved 700"
    );
    own.add(shard(1, 0, 1, "s0"));
    assert_eq!(restored(&mut own, 0), ["s0@1.0"]);
}

proptest! {
    /// Each rank uploads its shards in order, at its own pace, and is killed at any point.
    #[test]
    fn restores_newest_step_uploaded_by_all_ranks(arrivals in prop::collection::vec(0_u32..3, 0..40)) {
        let mut steps = [0; 3];
        let mut catalog = catalog(arrivals.into_iter().map(|rank| {
            steps[rank as usize] += 1;
            shard(steps[rank as usize], rank, 3, &format!("shard-{rank}"))
        }));
        let step = steps.into_iter().min().unwrap();
        let expected = (0..3).filter(|_| step > 0).map(|rank| format!("shard-{rank}@{step}.{rank}"));
        prop_assert_eq!(restored(&mut catalog, 0), expected.collect::<Vec<_>>());
    }
}
