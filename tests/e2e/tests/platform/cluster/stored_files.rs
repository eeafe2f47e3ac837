//! Stored files survive damaged copies, replaced coordinators, and a restore from a backup.

use super::replication::{state, submit};
use platform_e2e::{Cluster, Platform, eventually};
use std::fs;
use std::path::{Path, PathBuf};

/// The path of some stored file, relative to a data folder or a backup.
fn any_file(folder: &Path) -> PathBuf {
    let shards = fs::read_dir(folder.join("blobs")).unwrap().flatten();
    let mut files = shards
        .filter(|shard| shard.file_name().len() == 2)
        .flat_map(|shard| fs::read_dir(shard.path()).unwrap());
    let file = files.next().unwrap().unwrap().path();
    file.strip_prefix(folder).unwrap().to_owned()
}

/// Starts a cluster with one coordinator and completes a run that writes `result.txt`. Also returns the run's id.
fn cluster_with_a_run() -> (Cluster, String) {
    let mut cluster = Cluster::start(1);
    cluster.join_node("node-7", "1xT4");
    let run = submit(&cluster, "writer", "echo weights > result.txt");
    eventually("the run's output is stored", || {
        let is_stored = cluster
            .cli(&["artifacts", "list", &run])
            .stdout
            .contains("result.txt");
        (is_stored && state(&cluster, &run)? == "succeeded").then_some(())
    });
    (cluster, run)
}

fn wait_for_full_replication(cluster: &Cluster) {
    eventually("every coordinator has every file", || {
        let storage = &cluster.status()?["storage"];
        (storage["under_replicated"] == 0
            && storage["unavailable"] == 0
            && storage["may_fail"] == 1)
            .then_some(())
    });
}

#[test]
fn copies_are_repaired_and_last_copy_is_protected() {
    let (mut cluster, _) = cluster_with_a_run();
    let file = any_file(&cluster.data(1));
    let copies = [1, 2, 3].map(|id| cluster.data(id).join(&file));
    let content = fs::read(&copies[0]).unwrap();
    cluster.join();
    cluster.join();
    wait_for_full_replication(&cluster);

    cluster.kill(3);
    eventually("only coordinator 3 has the file", || {
        // Delete on every poll, because background repair may restore one copy before the other is deleted.
        let deleted = copies[..2]
            .iter()
            .filter(|copy| fs::remove_file(copy).is_ok())
            .count();
        (cluster.status()?["storage"]["unavailable"] == 1 && deleted == 0).then_some(())
    });
    cluster
        .cli(&[
            "cluster",
            "backup",
            "create",
            "../partial",
            "--allow-missing",
        ])
        .expect(0);
    let rejected = cluster.cli(&["cluster", "remove", "3", "--yes"]);
    assert!(
        rejected.code != 0 && rejected.stderr.contains("last copy of 1 "),
        "{rejected:?}"
    );
    cluster
        .cli(&["cluster", "remove", "3", "--force", "--dry-run"])
        .expect(0);
    cluster.restart(3);
    wait_for_full_replication(&cluster);

    fs::write(&copies[1], "bit rot").unwrap();
    eventually("scrubbing has replaced the damaged copy", || {
        (fs::read(&copies[1]).ok()? == content).then_some(())
    });
    cluster.cli(&["cluster", "remove", "3", "--yes"]).expect(0);
}

#[test]
fn backup_can_be_verified_repaired_and_restored() {
    let (mut cluster, run) = cluster_with_a_run();
    let folder = cluster.folder().join("backup");
    let path = folder.to_str().unwrap();
    let backup = |verb| cluster.cli(&["cluster", "backup", verb, path, "--json"]);
    assert_eq!(backup("create").expect(0), backup("verify").expect(0));

    let file = any_file(&folder);
    fs::write(folder.join(&file), "bit rot").unwrap();
    backup("verify").expect(1);
    // The backup fails if the cluster's copy is missing too.
    let (stored, hidden) = (cluster.data(1).join(&file), cluster.folder().join("hidden"));
    fs::rename(&stored, &hidden).unwrap();
    backup("create").expect(1);
    backup("verify").expect(1);
    fs::rename(&hidden, &stored).unwrap();
    let saved = backup("create").json();

    cluster.restore_from_backup(path);
    assert!(
        cluster
            .cli(&["artifacts", "list", &run])
            .expect(0)
            .contains("result.txt")
    );
    // The run printed nothing, and its node has not joined the restored cluster.
    assert_eq!(cluster.cli(&["logs", &run]).expect(0), "");
    // Back up into a new folder, to prove that every file of the restored cluster is readable.
    let restored = cluster
        .cli(&["cluster", "backup", "create", "second", "--json"])
        .json();
    assert_eq!(
        (&restored["files"], &restored["file_bytes"]),
        (&saved["files"], &saved["file_bytes"])
    );
    cluster.cli(&["audit", "verify"]).expect(0);
    let suspended = cluster.cli(&["storage", "gc"]);
    assert!(
        suspended.code != 0 && suspended.stderr.contains("restored from a backup"),
        "{suspended:?}"
    );
    cluster
        .cli(&["storage", "gc", "--accept-lost-records"])
        .expect(0);
    cluster.cli(&["storage", "gc"]).expect(0);
    cluster
        .cli(&["cluster", "backup", "create", path])
        .expect(0);
}

fn restart_without(platform: &mut Platform, lost: &str) {
    platform.kill();
    fs::remove_dir_all(platform.home().join("data/coordinator").join(lost)).unwrap();
    platform.launch();
    platform.wait_until_ready();
}

#[test]
fn backup_survives_updates_from_a_platform_that_lost_its_data() {
    let mut platform = Platform::start();
    let folder = platform.folder().join("backup");
    let backup = |platform: &Platform, verb| {
        platform.cli(&[
            "cluster",
            "backup",
            verb,
            folder.to_str().unwrap(),
            "--json",
        ])
    };
    let add_data = |platform: &Platform, name| {
        let data = platform.code(name, &[("rows.csv", name)]);
        platform
            .cli_in(&data, &["data", "add", name, "."])
            .expect(0);
    };
    add_data(&platform, "first");
    let saved = backup(&platform, "create").json();

    restart_without(&mut platform, "blobs");
    let updated = backup(&platform, "create");
    assert!(updated.stderr.contains("lacks files"), "{updated:?}");
    assert_eq!(updated.json()["files"], saved["files"]);

    let assert_rejected = |platform: &Platform, cause| {
        let rejected = backup(platform, "create");
        assert!(
            rejected.code == 1 && format!("{rejected:?}").contains(cause),
            "{rejected:?}"
        );
        assert_eq!(backup(platform, "verify").json(), updated.json());
        assert_eq!(fs::read_dir(folder.join("parts")).unwrap().count(), 2);
    };
    add_data(&platform, "second");
    restart_without(&mut platform, "blobs");
    assert_rejected(&platform, "incomplete");
    restart_without(&mut platform, "tracking");
    assert_rejected(&platform, "database lacks records");
    assert_rejected(&Platform::start(), "another installation");
}
