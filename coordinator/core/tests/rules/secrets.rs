//! Access control and auditing for tenant secrets and container exceptions.

use coordinator_admission::RejectionKind;
use coordinator_core::commands::{self, Command};
use coordinator_core::runs::EndKind;
use coordinator_core::secrets::MAX_SECRETS_PER_RUN;
use coordinator_fixtures::*;
use platform_spec::{Epoch, Exception, OutboxBody, RankKey, RunId, SECRETS_LEVEL, WorkloadSpec};

fn set(tenant: &str, name: &str, ciphertext: &[u8]) -> Command {
    Command::SetSecret(commands::SetSecret {
        tenant: tenant_name(tenant),
        name: name.to_owned(),
        sealed: ciphertext.to_owned(),
    })
}

fn remove(name: &str) -> Command {
    Command::RemoveSecret(commands::RemoveSecret {
        tenant: tenant_name("default"),
        name: name.to_owned(),
    })
}

fn with_secrets(secrets: &[&str]) -> WorkloadSpec {
    WorkloadSpec {
        secrets: secrets.iter().map(|name| (*name).to_owned()).collect(),
        ..gpus(1)
    }
}

fn allow(exception: Exception, reason: Option<&str>) -> Command {
    Command::SetException(commands::SetException {
        tenant: tenant_name("default"),
        exception,
        reason: reason.map(str::to_owned),
    })
}

fn audit(world: &World) -> Vec<String> {
    let records = world.state.outbox().iter();
    let entries = records.filter_map(|record| match &record.body {
        OutboxBody::Audit(entry) => Some(entry),
        _ => None,
    });
    entries
        .map(|entry| format!("{} {} {}", entry.action, entry.subject, entry.detail))
        .collect()
}

/// Returns the secrets delivered to the run's only rank in this epoch.
fn delivered(world: &World, run: RunId, epoch: Epoch) -> Option<Vec<(String, Option<Vec<u8>>)>> {
    let key = RankKey {
        run,
        attempt: world.attempt(run).number,
        member: 0,
    };
    let delivered = world.state.rank_secrets(key, epoch)?;
    assert_eq!(delivered.node.as_str(), "node-1");
    assert_eq!(delivered.tenant.as_str(), "default");
    let secrets = delivered.secrets.into_iter();
    Some(
        secrets
            .map(|(name, secret)| (name.to_owned(), secret.map(|one| one.sealed.clone())))
            .collect(),
    )
}

#[test]
fn run_can_request_only_its_tenants_secrets() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.tenant("vision");
    let rejection = world.reject(submit(with_secrets(&["HF_TOKEN"])));
    assert_eq!(rejection.kind, RejectionKind::NotFound);
    assert_eq!(rejection.allowed.as_deref(), Some("none is set"));
    world.accept(set("vision", "HF_TOKEN", b"aa"));
    world.reject(submit(with_secrets(&["HF_TOKEN"])));
    world.accept(set("default", "S3_KEY", b"bb"));
    let rejection = world.reject(submit(with_secrets(&["S3_KEY", "HF_TOKEN"])));
    assert_eq!(
        rejection.message,
        "tenant default has no secret \"HF_TOKEN\""
    );
    assert_eq!(rejection.allowed.as_deref(), Some("S3_KEY"));
    world.submit(with_secrets(&["S3_KEY"]));
    let many = vec!["S3_KEY"; MAX_SECRETS_PER_RUN + 1];
    world.reject(submit(with_secrets(&many)));
}

#[test]
fn secrets_are_delivered_only_to_current_attempt_and_only_until_it_ends() {
    let mut world = World::with_nodes(&[("node-1", "1xA100-80G")]);
    world.accept(set("default", "HF_TOKEN", b"aa"));
    world.accept(set("default", "S3_KEY", b"bb"));
    let run = world.submit(with_secrets(&["HF_TOKEN"]));
    world.place_on(run, &[("node-1", &[0])]);
    let epoch = world.attempt(run).epoch;
    let one = |ciphertext: Option<&[u8]>| {
        Some(vec![(
            "HF_TOKEN".to_owned(),
            ciphertext.map(<[u8]>::to_vec),
        )])
    };
    assert_eq!(delivered(&world, run, epoch), one(Some(b"aa")));
    assert_eq!(delivered(&world, run, Epoch(epoch.0 - 1)), None);
    world.accept(set("default", "HF_TOKEN", b"cc"));
    assert_eq!(delivered(&world, run, epoch), one(Some(b"cc")), "updated");
    world.accept(remove("HF_TOKEN"));
    assert_eq!(
        delivered(&world, run, epoch),
        one(None),
        "secret was removed"
    );
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(delivered(&world, run, epoch), None, "rank has ended");
}

#[test]
fn rejects_secrets_that_are_badly_named_empty_too_large_or_too_many() {
    let mut world = World::new();
    for bad in [
        set("default", "../key", b"aa"),
        set("default", "KEY", b""),
        set("default", "KEY", &[7; 40_000]),
        set("nobody", "KEY", b"aa"),
        remove("KEY"),
    ] {
        world.reject(bad);
    }
    for number in 0..256 {
        world.accept(set("default", &format!("key-{number}"), b"aa"));
    }
    world.reject(set("default", "one-more", b"aa"));
    world.accept(set("default", "key-7", b"bb"));
    world.accept(remove("key-7"));
    world.accept(set("default", "one-more", b"aa"));
}

#[test]
fn audit_log_has_secret_names_but_no_values() {
    let mut world = World::with_nodes(&[("node-1", "1xA100-80G")]);
    world.accept(set("default", "HF_TOKEN", b"SEALED"));
    world.submit(with_secrets(&["HF_TOKEN"]));
    world.accept(remove("HF_TOKEN"));
    let audit = audit(&world);
    assert!(
        audit
            .iter()
            .any(|line| line == "secret.set default/HF_TOKEN ")
    );
    assert!(audit.iter().any(|line| line.ends_with(" secrets=HF_TOKEN")));
    assert!(
        audit
            .iter()
            .any(|line| line == "secret.remove default/HF_TOKEN ")
    );
    let value = format!("{:?}", b"SEALED");
    let is_leaked = audit
        .iter()
        .any(|line| line.contains("SEALED") || line.contains(&value));
    assert!(!is_leaked, "{audit:?}");
}

#[test]
fn relaxing_container_restriction_requires_meaningful_reason_and_is_audited() {
    let mut world = World::new();
    let root = Exception::WritableRoot;
    for no_reason in ["", "because", "  "] {
        world.reject(allow(root, Some(no_reason)));
    }
    let rejection = world.reject(allow(root, None));
    assert_eq!(
        rejection.message,
        "tenant default has no exception writable-root"
    );
    let reason = "the simulator writes beside its own program";
    world.accept(allow(root, Some(reason)));
    let exceptions = |world: &World| world.state.tenants()["default"].exceptions.clone();
    assert_eq!(exceptions(&world)[&root].reason, reason);
    assert_eq!(exceptions(&world)[&root].by, "user:ana");
    assert!(audit(&world).contains(&format!(
        "tenant.allow default writable-root reason={reason:?}"
    )));
    world.accept(allow(root, None));
    assert!(exceptions(&world).is_empty());
    assert!(audit(&world).contains(&"tenant.disallow default writable-root".to_owned()));
}

#[test]
fn commands_that_use_secrets_need_upgraded_cluster() {
    for new in [
        set("default", "KEY", b"aa"),
        remove("KEY"),
        allow(Exception::HostNetwork, None),
        submit(with_secrets(&["KEY"])),
    ] {
        assert_eq!(new.feature_level(), SECRETS_LEVEL, "{new:?}");
    }
    assert_eq!(submit(with_secrets(&[])).feature_level(), 1);
}
