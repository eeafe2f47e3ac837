//! Roles where they meet a real node and the command line. Who may call which route is a table in
//! `coordinator/tests/api/authorization.rs`.

use platform_e2e::platform::finish;
use platform_e2e::{Http, Platform, eventually};
use serde_json::{Value, json};

#[test]
fn a_run_is_recorded_by_its_node_its_owner_and_a_tenant_admin_and_by_nobody_else() {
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
        .change("POST", "/v1/runs", "k", &json!({ "spec": spec }))
        .unwrap()
        .expect_ok();
    let run = submitted["run"]["id"].as_str().unwrap().to_owned();
    platform.wait_for_end(&run);
    assert_eq!(owner.get("/v1/cost")["rows"][0]["runs"], 1);
    assert_eq!(namesake.get("/v1/cost")["rows"], json!([]));
    let append = |caller: &Http, writer: &str, key: &str| {
        let path = format!("/v1/tracking/{run}/journal?writer={writer}");
        let line = format!("{{\"s\":1,\"k\":\"tags\",\"tags\":{{\"by\":\"{key}\"}}}}\n");
        let answer = caller
            .send("POST", &path, Some(key), line.as_bytes())
            .unwrap();
        (answer.status, answer.text())
    };
    let (status, text) = append(&colleague, "w-0000000000000001", "bob");
    assert_eq!(status, 403, "{text}");
    assert!(
        text.contains("is ada's") && text.contains("tenant-admin"),
        "{text}"
    );
    assert_eq!(append(&owner, "w-0000000000000002", "ada").0, 200);
    assert_eq!(append(&lead, "w-0000000000000003", "eve").0, 200);
    // What the node recorded itself stays the node's, also from the run's owner and an administrator.
    for (who, caller) in [("ada", &owner), ("eve", &lead), ("admin", &http)] {
        let (status, text) = append(caller, "agent-1-0", &format!("{who}-agent"));
        assert_eq!(status, 403, "{text}");
        assert!(text.contains("is an agent's"), "{text}");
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
fn a_wrong_token_says_what_to_do_and_exits_with_three() {
    let platform = Platform::start();
    let wrong = platform.cli(&["--token", "wrong", "ps"]);
    assert_eq!(wrong.code, 3, "{wrong:?}");
    assert!(wrong.stderr.contains("platform login"), "{wrong:?}");
    let error = platform.cli(&["--token", "wrong", "--json", "ps"]).error(3);
    assert_eq!(error["code"], "unauthenticated");
    let file = platform.home().join("client.json");
    let mode =
        std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&file).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600, "the token is for its user alone");
    // `--url` alone does not carry the token of the file to a stranger.
    let stranger = platform.cli(&["--url", "http://127.0.0.1:9", "ps"]);
    assert_eq!(stranger.code, 3, "{stranger:?}");
}

#[test]
fn a_run_asks_as_whoever_submitted_it_and_reads_none_of_the_platforms_tokens() {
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
        process = platform.process().unwrap(),
    );
    for token in [Some(token), None] {
        let user = if token.is_some() { "ana" } else { "" };
        let mut run = platform.command(&["run", "-q", "--gpus", "0", "--tag", "team=a"]);
        run.args(token.iter().flat_map(|token| ["--token", token]));
        run.args(["--", "sh", "-c", &script]);
        let ended = platform_e2e::finish(&mut run);
        let said = ended.expect(0);
        let whoami: Value = serde_json::Deserializer::from_str(said)
            .into_iter()
            .next()
            .unwrap()
            .unwrap();
        assert_eq!(whoami["role"], "member", "{said}");
        assert!(whoami["user"].as_str().unwrap().contains(user), "{said}");
        assert!(!said.contains("MADE") && !said.contains("READ"), "{said}");
        let is_in_own = said.contains("/homes/default/ana");
        assert_eq!(is_in_own, user == "ana", "{said}");
    }
}

#[test]
fn newcomers_join_a_team_by_its_link_with_tokens_of_their_own() {
    let platform = Platform::start();
    platform.cli(&["tenants", "create", "nlp"]).expect(0);
    let invited = platform.cli(&["invite", "--tenant", "nlp", "--json"]);
    let invited = invited.json();
    let link = invited["link"].as_str().expect("a link").to_owned();
    let newcomer = |arguments: &[&str]| {
        let mut command = platform.command(arguments);
        finish(command.env("PLATFORM_HOME", platform.folder().join("newcomer")))
    };
    let welcomed = newcomer(&["login", &link, "--user", "ana", "--json"]).json();
    assert_eq!(
        (&welcomed["user"], &welcomed["tenant"], &welcomed["role"]),
        (&json!("ana"), &json!("nlp"), &json!("member"))
    );
    newcomer(&["ps"]).expect(0);
    let taken = newcomer(&["login", &link, "--user", "ana"]);
    assert!(taken.stderr.contains("has a user ana already"), "{taken:?}");

    // The books are written a moment later.
    eventually("the audit tells who has joined and logged in", || {
        let audit = platform.http().get("/v1/audit?limit=20");
        let entries = audit["entries"].as_array()?;
        let did = |action: &str| entries.iter().any(|entry| entry["action"] == action);
        (did("invitation.accept") && did("user.login")).then_some(())
    });
    let id = invited["token"]["id"].as_str().expect("an id");
    platform.cli(&["tokens", "revoke", id]).expect(0);
    newcomer(&["login", &link, "--user", "ben"]).expect(4);
}
