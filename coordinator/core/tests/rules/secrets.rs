//! Secrets and exceptions of tenants: who has them, who may ask for them, what the audit keeps.

use coordinator_admission::RefusalKind;
use coordinator_core::commands::{self, Command};
use coordinator_core::runs::EndKind;
use coordinator_core::secrets::MOST_SECRETS_OF_A_RUN;
use coordinator_fixtures::*;
use platform_spec::{Epoch, Exception, MemberKey, OutboxBody, RunId, SECRETS_LEVEL, WorkloadSpec};

fn set(tenant: &str, name: &str, sealed: &[u8]) -> Command {
    Command::SetSecret(commands::SetSecret {
        tenant: tenant_name(tenant),
        name: name.to_owned(),
        sealed: sealed.to_owned(),
    })
}

fn remove(name: &str) -> Command {
    Command::RemoveSecret(commands::RemoveSecret {
        tenant: tenant_name("default"),
        name: name.to_owned(),
    })
}

fn asking(secrets: &[&str]) -> WorkloadSpec {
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

/// What the audit keeps of everything that was asked.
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

/// What the one member of a run is given under this epoch.
fn given(world: &World, run: RunId, epoch: Epoch) -> Option<Vec<(String, Option<Vec<u8>>)>> {
    let key = MemberKey {
        run,
        attempt: world.attempt(run).number,
        member: 0,
    };
    let given = world.state.secrets_of(key, epoch)?;
    assert_eq!(given.node.as_str(), "node-1");
    assert_eq!(given.tenant.as_str(), "default");
    let secrets = given.secrets.into_iter();
    Some(
        secrets
            .map(|(name, secret)| (name.to_owned(), secret.map(|one| one.sealed.clone())))
            .collect(),
    )
}

#[test]
fn a_run_asks_for_secrets_of_the_tenant_that_pays_for_it_and_of_no_other() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.tenant("vision");
    let refusal = world.refuse(submit(asking(&["HF_TOKEN"])));
    assert_eq!(refusal.kind, RefusalKind::NotFound);
    assert_eq!(refusal.allowed.as_deref(), Some("none is set"));
    world.accept(set("vision", "HF_TOKEN", b"aa"));
    world.refuse(submit(asking(&["HF_TOKEN"])));
    world.accept(set("default", "S3_KEY", b"bb"));
    let refusal = world.refuse(submit(asking(&["S3_KEY", "HF_TOKEN"])));
    assert_eq!(refusal.message, "tenant default has no secret \"HF_TOKEN\"");
    assert_eq!(refusal.allowed.as_deref(), Some("S3_KEY"));
    world.submit(asking(&["S3_KEY"]));
    let many = vec!["S3_KEY"; MOST_SECRETS_OF_A_RUN + 1];
    world.refuse(submit(asking(&many)));
}

#[test]
fn a_secret_is_given_to_a_member_while_it_lives_and_under_its_epoch() {
    let mut world = World::with_nodes(&[("node-1", "1xA100-80G")]);
    world.accept(set("default", "HF_TOKEN", b"aa"));
    world.accept(set("default", "S3_KEY", b"bb"));
    let run = world.submit(asking(&["HF_TOKEN"]));
    world.place_on(run, &[("node-1", &[0])]);
    let epoch = world.attempt(run).epoch;
    let one =
        |sealed: Option<&[u8]>| Some(vec![("HF_TOKEN".to_owned(), sealed.map(<[u8]>::to_vec))]);
    assert_eq!(given(&world, run, epoch), one(Some(b"aa")));
    assert_eq!(given(&world, run, Epoch(epoch.0 - 1)), None);
    world.accept(set("default", "HF_TOKEN", b"cc"));
    assert_eq!(given(&world, run, epoch), one(Some(b"cc")), "a new value");
    world.accept(remove("HF_TOKEN"));
    assert_eq!(given(&world, run, epoch), one(None), "it is gone");
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(given(&world, run, epoch), None, "it has ended");
}

#[test]
fn a_secret_has_a_good_name_and_a_value_of_reasonable_size() {
    let mut world = World::new();
    for bad in [
        set("default", "../key", b"aa"),
        set("default", "KEY", b""),
        set("default", "KEY", &[7; 40_000]),
        set("nobody", "KEY", b"aa"),
        remove("KEY"),
    ] {
        world.refuse(bad);
    }
    for number in 0..256 {
        world.accept(set("default", &format!("key-{number}"), b"aa"));
    }
    world.refuse(set("default", "one-more", b"aa"));
    world.accept(set("default", "key-7", b"bb"));
    world.accept(remove("key-7"));
    world.accept(set("default", "one-more", b"aa"));
}

#[test]
fn the_audit_names_secrets_and_never_keeps_a_value() {
    let mut world = World::with_nodes(&[("node-1", "1xA100-80G")]);
    world.accept(set("default", "HF_TOKEN", b"SEALED"));
    world.submit(asking(&["HF_TOKEN"]));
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
    let is_kept = audit
        .iter()
        .any(|line| line.contains("SEALED") || line.contains(&value));
    assert!(!is_kept, "{audit:?}");
}

#[test]
fn an_exception_wants_a_reason_that_says_something_and_is_audited_with_it() {
    let mut world = World::new();
    let root = Exception::WritableRoot;
    for no_reason in ["", "because", "  "] {
        world.refuse(allow(root, Some(no_reason)));
    }
    let refusal = world.refuse(allow(root, None));
    assert_eq!(
        refusal.message,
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
fn what_an_older_coordinator_could_not_read_waits_for_its_upgrade() {
    for new in [
        set("default", "KEY", b"aa"),
        remove("KEY"),
        allow(Exception::HostNetwork, None),
        submit(asking(&["KEY"])),
    ] {
        assert_eq!(new.feature_level(), SECRETS_LEVEL, "{new:?}");
    }
    assert_eq!(submit(asking(&[])).feature_level(), 1);
}
