//! Tests user roles with a real node and the CLI. `coordinator/tests/api/authorization.rs` covers each route.

use platform_e2e::platform::finish;
use platform_e2e::{HttpClient, Platform, eventually};
use serde_json::{Value, json};

#[test]
fn only_the_node_owner_and_tenant_admin_of_a_run_can_write_its_tracking_records() {
    let platform = Platform::start();
    let http = platform.http();
    let caller = |user: &str, role: &str| {
        let created = platform
            .cli(&["tokens", "create", "--user", user, "--role", role, "--json"])
            .json();
        http.with_token(Some(created["secret"].as_str().unwrap()))
    };
    let owner = caller("ada", "member");
    let colleague = caller("bob", "member");
    let lead = caller("eve", "tenant-admin");
    platform.cli(&["tenants", "create", "red"]).expect(0);
    let created = platform
        .cli(&[
            "tokens", "create", "--user", "ada", "--tenant", "red", "--json",
        ])
        .json();
    let namesake = http.with_token(Some(created["secret"].as_str().unwrap()));
    let spec = json!({"name": "hers", "command": ["echo", "x"], "tags": {"team": "nlp"}});
    let submitted = owner
        .send_json("POST", "/v1/runs", "k", &json!({ "spec": spec }))
        .unwrap()
        .expect_ok();
    let run = submitted["run"]["id"].as_str().unwrap().to_owned();
    platform.wait_for_end(&run);
    assert_eq!(owner.get("/v1/cost")["rows"][0]["runs"], 1);
    assert_eq!(namesake.get("/v1/cost")["rows"], json!([]));
    let append = |caller: &HttpClient, writer: &str, key: &str| {
        let path = format!("/v1/tracking/{run}/journal?writer={writer}");
        let line = format!("{{\"s\":1,\"k\":\"tags\",\"tags\":{{\"by\":\"{key}\"}}}}\n");
        let response = caller
            .send("POST", &path, Some(key), line.as_bytes())
            .unwrap();
        (response.status, response.text())
    };
    let (status, text) = append(&colleague, "w-0000000000000001", "bob");
    assert_eq!(status, 403, "{text}");
    assert!(
        text.contains("belongs to ada") && text.contains("tenant-admin"),
        "{text}"
    );
    assert_eq!(append(&owner, "w-0000000000000002", "ada").0, 200);
    assert_eq!(append(&lead, "w-0000000000000003", "eve").0, 200);
    // Not even the run's owner or an administrator can write to the agent's journal.
    for (who, caller) in [("ada", &owner), ("eve", &lead), ("admin", &http)] {
        let (status, text) = append(caller, "agent-1-0", &format!("{who}-agent"));
        assert_eq!(status, 403, "{text}");
        assert!(text.contains("is reserved for agents"), "{text}");
    }
    assert_eq!(append(&owner, "anything", "ada-name").0, 400);
    let tracked = owner.get(&format!("/v1/tracking/{run}"));
    assert_eq!(tracked["tags"]["by"], "eve", "{tracked}");
    assert_eq!(
        tracked["artifacts"][0]["path"],
        "logs/attempt-1-member-0.log"
    );
}

#[test]
fn invalid_token_prints_login_hint_and_exits_with_3() {
    let platform = Platform::start();
    let wrong = platform.cli(&["--token", "wrong", "ps"]);
    assert_eq!(wrong.code, 3, "{wrong:?}");
    assert!(wrong.stderr.contains("platform login"), "{wrong:?}");
    let error = platform.cli(&["--token", "wrong", "--json", "ps"]).error(3);
    assert_eq!(error["code"], "unauthenticated");
    let file = platform.home().join("client.json");
    let mode =
        std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&file).unwrap().permissions());
    assert_eq!(
        mode & 0o777,
        0o600,
        "only the owner should have access to the token file"
    );
    // The stored token must not be sent to a different `--url`.
    let other_server = platform.cli(&["--url", "http://127.0.0.1:9", "ps"]);
    assert_eq!(other_server.code, 3, "{other_server:?}");
}

#[test]
fn run_has_the_identity_of_its_submitter_and_cannot_read_platform_tokens() {
    let platform = Platform::start();
    let user = ["--user", "ana", "--role", "member"];
    let created = platform.cli(&[&["--json", "tokens", "create"][..], &user].concat());
    let token = created.json()["secret"].as_str().unwrap().to_owned();
    let program = platform_e2e::binary();
    let script = format!(
        "'{program}' --json whoami; '{program}' tenants create mine && echo MADE
         cat '{home}/client.json' /proc/{process}/root'{home}/client.json' && echo READ; echo \"in $HOME\"",
        program = program.display(),
        home = platform.home().display(),
        process = platform.pid().unwrap(),
    );
    for token in [Some(token), None] {
        let user = if token.is_some() { "ana" } else { "" };
        let mut run = platform.command(&["run", "-q", "--gpus", "0", "--tag", "team=a"]);
        run.args(token.iter().flat_map(|token| ["--token", token]));
        run.args(["--", "sh", "-c", &script]);
        let output = platform_e2e::finish(&mut run);
        let stdout = output.expect(0);
        let whoami: Value = serde_json::Deserializer::from_str(stdout)
            .into_iter()
            .next()
            .unwrap()
            .unwrap();
        assert_eq!(whoami["role"], "member", "{stdout}");
        assert!(whoami["user"].as_str().unwrap().contains(user), "{stdout}");
        assert!(
            !stdout.contains("MADE") && !stdout.contains("READ"),
            "{stdout}"
        );
        let is_in_own = stdout.contains("/homes/default/ana");
        assert_eq!(is_in_own, user == "ana", "{stdout}");
    }
}

#[test]
fn invitation_link_gives_new_users_their_own_tokens() {
    let platform = Platform::start();
    platform.cli(&["tenants", "create", "nlp"]).expect(0);
    let invited = platform.cli(&["invite", "--tenant", "nlp", "--json"]);
    let invited = invited.json();
    let link = invited["link"]
        .as_str()
        .expect("missing invitation link")
        .to_owned();
    let newcomer = |arguments: &[&str]| {
        let mut command = platform.command(arguments);
        finish(command.env("PLATFORM_HOME", platform.folder().join("newcomer")))
    };
    let login = newcomer(&["login", &link, "--user", "ana", "--json"]).json();
    assert_eq!(
        (&login["user"], &login["tenant"], &login["role"]),
        (&json!("ana"), &json!("nlp"), &json!("member"))
    );
    newcomer(&["ps"]).expect(0);
    let taken = newcomer(&["login", &link, "--user", "ana"]);
    assert!(
        taken.stderr.contains("already has a user named ana"),
        "{taken:?}"
    );

    // Poll, because the audit log is written asynchronously.
    eventually("the audit log records the invitation and login", || {
        let audit = platform.http().get("/v1/audit?limit=20");
        let entries = audit["entries"].as_array()?;
        let has_action = |action: &str| entries.iter().any(|entry| entry["action"] == action);
        (has_action("invitation.accept") && has_action("user.login")).then_some(())
    });
    let id = invited["token"]["id"].as_str().expect("missing id");
    platform.cli(&["tokens", "revoke", id]).expect(0);
    newcomer(&["login", &link, "--user", "ben"]).expect(4);
}
