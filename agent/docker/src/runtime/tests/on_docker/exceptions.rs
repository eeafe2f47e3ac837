//! Tests of sandbox exceptions, secrets and bind mounts.

use super::*;

/// Prints each sandbox exception that is in effect.
const PROBE_SCRIPT: &str = "
touch /opened 2>/dev/null && echo root
[ -e /sys/class/net/docker0 ] && echo network
[ -c /dev/infiniband/uverbs0 ] && [ $(ulimit -l) = unlimited ] && echo infiniband
[ \"$(cat /sys/fs/cgroup/pids.max 2>/dev/null || cat /sys/fs/cgroup/pids/pids.max)\" = max ] && echo processes
echo tried";

/// Checks for `CAP_SYS_RESOURCE` (bit 24), which is needed to raise the memlock limit.
fn may_lock_memory() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = u64::from_str_radix(effective.unwrap().trim(), 16).unwrap();
    effective >> 24 & 1 == 1
}

#[tokio::test(flavor = "multi_thread")]
async fn each_sandbox_exception_lifts_one_restriction_and_is_reported() {
    if !require_docker() {
        return;
    }
    if !Path::new("/sys/class/net/docker0").exists() {
        return skip("no Docker bridge");
    }
    let mut node = Node::open().await.unwrap();
    let adapter = Path::new("/dev/infiniband/uverbs0");
    let mut table = vec![
        (None, "tried\n"),
        (Some("writable-root"), "root\ntried\n"),
        (Some("host-network"), "network\ntried\n"),
        (Some("many-processes"), "processes\ntried\n"),
    ];
    let is_made = !adapter.exists() && may_lock_memory();
    if is_made {
        // A device node with the real major and minor numbers. It is never opened.
        fs::create_dir_all(adapter.parent().unwrap()).unwrap();
        let mut make = std::process::Command::new("mknod");
        let made = make.arg(adapter).args(["c", "231", "192"]).status();
        assert!(made.unwrap().success());
        table.push((Some("infiniband"), "infiniband\ntried\n"));
    } else if adapter.exists() {
        skip_part("the InfiniBand case", "has-infiniband");
    } else {
        skip_part("the InfiniBand case", "no-cap-sys-resource");
    }
    for (run, (exception, opened)) in (1..).zip(table) {
        let mut attempt = node.shell(run, PROBE_SCRIPT);
        attempt.assignment.workload.exceptions = exception.map(str::to_owned).into_iter().collect();
        let attempt = node.start(attempt).await;
        node.running().await;
        assert_eq!(node.ended().await, Exit::Exited { code: 0 });
        assert_eq!(log_of(&attempt), opened, "{exception:?}");
        let reported = node.runtime.enforcement(&attempt.assignment);
        let prefix = "tenant exceptions: ";
        let reported = reported
            .split_once(prefix)
            .map(|(_, exceptions)| exceptions);
        assert_eq!(reported, exception);
    }
    if is_made {
        fs::remove_dir_all(adapter.parent().unwrap()).unwrap();
    }
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_readable_in_container_but_hidden_from_daemon() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let script = "exec 2>/dev/null; cat $PLATFORM_SECRETS/HF_TOKEN; echo; ls /run/secrets; env | grep -c [s]3cret; \
                  echo x > /run/secrets/HF_TOKEN || rm -f /run/secrets/HF_TOKEN || echo kept";
    let mut attempt = node.shell(1, script);
    attempt.assignment.workload.secrets = vec!["HF_TOKEN".to_owned()];
    let attempt = node.start(attempt).await;
    node.running().await;
    node.ended().await;
    let log = log_of(&attempt);
    assert!(log.starts_with("hf_s3cret\nHF_TOKEN\n0\n"), "{log}");
    assert!(log.ends_with("kept\n"), "{log}");
    let name = node.containers().await.remove(0);
    let client = node.runtime.shared.daemon.client();
    let reported = client.inspect_container(&name, None).await.unwrap();
    assert!(
        !format!("{reported:?}").contains("hf_s3cret"),
        "{reported:?}"
    );
    agent_runtime::attempt::secrets::remove(&attempt.folder).unwrap();
    node.close().await;
}

/// A small `nosuid` tmpfs.
struct Scratch(TempDir);

impl Scratch {
    fn mount() -> Self {
        let folder = tempfile::tempdir_in("/var/cache").unwrap();
        let mut mount = std::process::Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "nosuid,size=1m", "scratch"]);
        assert!(mount.arg(folder.path()).status().unwrap().success());
        Self(folder)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut umount = std::process::Command::new("umount");
        let _ = umount.arg("--lazy").arg(self.0.path()).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bind_mounts_are_read_only_unless_marked_writable() {
    if !require_docker() {
        return;
    }
    if !preconditions::can_mount() {
        return skip("needs root");
    }
    // Use `/var/cache`, because the agent refuses to mount `/tmp` into containers.
    let data = tempfile::tempdir_in("/var/cache").unwrap();
    let scratch = Scratch::mount();
    let (data, scratch) = (data.path(), scratch.0.path());
    let bind = |folder: &Path, is_writable| Bind {
        folder: folder.to_owned(),
        is_writable,
    };
    let binds = |shown| Binds {
        mounts: shown,
        private: Vec::new(),
    };
    let shown = binds(vec![bind(data, false), bind(scratch, true)]);
    let mut node = Node::open_with_binds(shown).await.unwrap();
    fs::write(data.join("digits.csv"), "1,2,3\n").unwrap();
    let script = format!(
        "cat {data}/digits.csv; rm {data}/digits.csv 2>/dev/null || echo kept; echo mine > {scratch}/model",
        data = data.display(),
        scratch = scratch.display()
    );
    let attempt = node.start(node.shell(1, &script)).await;
    node.running().await;
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    assert_eq!(log_of(&attempt), "1,2,3\nkept\n");
    assert_eq!(fs::read_to_string(scratch.join("model")).unwrap(), "mine\n");
    let reported = node.runtime.enforcement(&attempt.assignment);
    assert!(
        reported.contains(&format!("{}:rw", scratch.display())),
        "{reported}"
    );
    node.close().await;

    let anywhere = binds(vec![bind(data, true)]);
    let node = Node::open_with_binds(anywhere)
        .await
        .expect("Docker is available");
    let result = node.prepare(&Arc::new(node.shell(1, "true"))).await;
    let failure = result.unwrap_err();
    assert!(
        failure.node_fault && failure.message.contains("nosuid"),
        "{failure}"
    );
    node.close().await;
}
