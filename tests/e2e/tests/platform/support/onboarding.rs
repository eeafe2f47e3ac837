//! Onboarding: reports of the errors that users hit (friction), help requests, assigned buddies and the calendar.

use crate::serving::deployments::script;
use platform_e2e::platform::finish;
use platform_e2e::{CommandOutput, Platform, eventually};
use serde_json::{Value, json};
use std::fs;

/// A user with the member role and a separate `PLATFORM_HOME`.
struct User<'a> {
    platform: &'a Platform,
    name: &'static str,
    token: String,
}

impl<'a> User<'a> {
    fn new(platform: &'a Platform, name: &'static str, tenant: &str) -> Self {
        let created = platform.cli(&[
            "tokens", "create", "--user", name, "--tenant", tenant, "--json",
        ]);
        let token = created.json()["secret"]
            .as_str()
            .expect("a token")
            .to_owned();
        Self {
            platform,
            name,
            token,
        }
    }

    fn command(&self, line: &str) -> std::process::Command {
        let mut command = self.platform.command(&line.split(' ').collect::<Vec<_>>());
        command.env("PLATFORM_HOME", self.platform.folder().join(self.name));
        command
            .env("PLATFORM_URL", self.platform.url())
            .env("PLATFORM_TOKEN", &self.token);
        command
            .env_remove("DO_NOT_TRACK")
            .env_remove("PLATFORM_FRICTION");
        command
    }

    fn cli(&self, line: &str) -> CommandOutput {
        finish(&mut self.command(line))
    }

    /// Runs the CLI until it has uploaded all its recorded user errors. An upload can time out on a busy machine.
    fn send_events(&self) {
        let home = self.platform.folder().join(self.name);
        let (waiting, sending) = (
            home.join("friction.jsonl"),
            home.join("friction-sending.jsonl"),
        );
        eventually("the events are sent", || {
            let _ =
                fs::File::open(&sending).and_then(|file| file.set_modified(std::time::UNIX_EPOCH));
            self.cli("whoami").expect(0);
            (!waiting.exists() && !sending.exists()).then_some(())
        });
    }
}

fn admin(platform: &Platform, line: &str) -> CommandOutput {
    platform.cli(&line.split(' ').collect::<Vec<_>>())
}

fn friction_cluster(platform: &Platform, cause: &str) -> Option<Value> {
    let report = platform.http().get("/v1/friction?since_us=0");
    let mut clusters = report["clusters"].as_array()?.iter();
    clusters.find(|cluster| cluster["cause"] == cause).cloned()
}

fn wait_for_audit_entry(platform: &Platform, action: &str, subject: &str) {
    eventually(&format!("the audit log has {action} of {subject}"), || {
        let page = platform
            .http()
            .get(&format!("/v1/audit?action={action}&subject={subject}"));
        (page["entries"].as_array()?.len() == 1).then_some(())
    });
}

#[test]
fn user_errors_are_counted_by_cause_without_recording_user_input() {
    let platform = Platform::start();
    admin(
        &platform,
        "policy set --require-tag team=nlp --tag-mode enforce",
    )
    .expect(0);
    let [ana, ben] = ["ana", "ben"].map(|name| User::new(&platform, name, "default"));
    ana.cli("run --help").expect(0);
    ana.cli("ps --hunter2").expect(2);
    ana.cli("help hunter2").expect(4);
    let waiting =
        fs::read_to_string(platform.folder().join("ana/friction.jsonl")).expect("pending events");
    assert!(
        waiting.lines().count() == 3 && !waiting.contains("hunter2"),
        "{waiting}"
    );
    ana.cli("run --tag team=hunter2 -- true").expect(5);
    ana.cli("run --tag team=nlp -- false").expect(1);
    ben.cli("run -- true").expect(5);
    finish(ben.command("ps --hunter2").env("PLATFORM_FRICTION", "off")).expect(2);
    ana.send_events();
    ben.send_events();

    let tags = eventually("ana's next action is recorded", || {
        friction_cluster(&platform, "team-tag").filter(|cluster| cluster["median_us"].is_u64())
    });
    assert_eq!(
        tags["commands"],
        json!([{"name": "platform run", "count": 2}])
    );
    assert_eq!(tags["next"], json!([{"name": "run.submit", "count": 1}]));
    assert_eq!(tags["stuck"], json!(["ben"]));
    for cause in [
        "read-help",
        "unknown-flag",
        "no-answer-in-docs",
        "first-run-script",
    ] {
        let found = eventually(cause, || friction_cluster(&platform, cause));
        assert_eq!(
            (&found["people"], &found["times"]),
            (&json!(["ana"]), &json!(1)),
            "{cause}"
        );
    }
    let report = admin(&platform, "friction --since 1d");
    assert!(
        report
            .expect(0)
            .contains("2 people in this period had a missing or invalid team tag (2 times)"),
        "{report:?}"
    );

    // For clients other than the CLI, the server counts rejected requests by route.
    let http = platform.http().with_token(Some(&ben.token));
    assert_eq!(
        http.send("GET", "/v1/friction", None, b"")
            .expect("a response")
            .status,
        403
    );
    let refused = eventually("the rejection is counted", || {
        friction_cluster(&platform, "forbidden")
    });
    assert_eq!(refused["commands"][0]["name"], "GET /v1/friction");

    admin(&platform, "friction off").expect(0);
    ben.cli("runs show run-99").expect(4);
    ben.send_events();
    assert_eq!(friction_cluster(&platform, "not-found"), None);
    wait_for_audit_entry(&platform, "friction.off", "friction");
}

#[test]
fn help_request_is_visible_only_to_author_and_platform_team() {
    let platform = Platform::start();
    admin(&platform, "tenants create vision").expect(0);
    let (ana, max) = (
        User::new(&platform, "ana", "default"),
        User::new(&platform, "max", "vision"),
    );
    ana.cli("run --tag team=nlp -- seq 1001 9000").expect(0);
    max.cli("help ask --run run-1 what is this").expect(4);
    ana.cli("help ask --dry-run is this right").expect(0);
    ana.cli("help ask is this right").expect(0);

    let request = admin(&platform, "help show 1 --json").json();
    let log: Vec<String> = (8951..=9000).map(|line| line.to_string()).collect();
    assert_eq!(request["run"]["log"], log.join("\n"));
    assert_eq!(request["run"]["explanation"]["state"], "succeeded");
    assert_eq!(request["question"], "is this right");
    wait_for_audit_entry(&platform, "notification.queue", "help/1");
    max.cli("help show 1").expect(4);
    assert_eq!(max.cli("help list --json").json()["requests"], json!([]));

    admin(&platform, "help close 1 --answer yes").expect(0);
    admin(&platform, "help close 1 --answer no").expect(1);
    assert_eq!(
        ana.cli("help show 1 --json").json()["closed"]["answer"],
        "yes"
    );
    assert_eq!(
        admin(&platform, "help list --json").json()["requests"],
        json!([])
    );
    wait_for_audit_entry(&platform, "help.close", "request-1");
}

#[test]
fn mentor_of_a_new_user_is_notified_when_their_first_deployment_fails() {
    let platform = Platform::start();
    let [ana, _ben] = ["ana", "ben"].map(|name| User::new(&platform, name, "default"));
    admin(&platform, "people buddy bne --volunteer").expect(4);
    admin(&platform, "people buddy ben --volunteer").expect(0);
    let broken = script("0.99", 0).replace(
        "def predict(self, rows):\n",
        "def predict(self, rows):\n        assert 'MODEL_PATH' not in __import__('os').environ\n",
    );
    let folder = platform.code("broken", &[("train.py", &broken)]);
    finish(
        ana.command("run --tag team=nlp train.py")
            .current_dir(folder),
    )
    .expect(0);
    eventually("ana has a buddy", || {
        (ana.cli("people buddy --json").json()["buddies"][0]["buddy"] == "ben").then_some(())
    });
    eventually("the model is registered", || {
        (ana.cli("models show flowers").code == 0).then_some(())
    });
    ana.cli("deploy flowers").expect(1);
    wait_for_audit_entry(&platform, "notification.queue", "first-deployment/ana/ben");

    let left = admin(&platform, "people buddy ben --withdraw --json").json();
    assert_eq!(
        left,
        json!({"buddies": [], "volunteers": [], "waiting": ["ana", "ben"]})
    );
}

#[test]
fn next_calendar_event_is_announced_weekly_in_cli_and_console() {
    let mut platform = Platform::start();
    admin(&platform, "policy set --time-zone Asia/Tokyo").expect(0);
    admin(
        &platform,
        "calendar add workshop Past --at 2020-01-07T14:00",
    )
    .expect(2);
    admin(
        &platform,
        "calendar add workshop Elsewhere --at 2120-01-07T14:00+02:00",
    )
    .expect(2);
    admin(
        &platform,
        "calendar add workshop Later --at 2120-01-07T14:00",
    )
    .expect(0);
    admin(
        &platform,
        "calendar add office-hours Questions --at 2020-01-07T14:00 --repeat weekly",
    )
    .expect(0);
    let run = |platform: &Platform, flag: &str| {
        let ran = admin(platform, &format!("run --tag team=nlp {flag} -- true"));
        ran.expect(0);
        ran.stderr
    };
    assert_eq!(run(&platform, "--quiet"), "");
    let first = run(&platform, "--detach");
    assert!(
        first.contains("office hours: Questions (Tue ") && first.ends_with("14:00 Asia/Tokyo)\n"),
        "{first}"
    );
    platform.crash_and_restart();
    assert!(!run(&platform, "--detach").contains("Questions"));
    let in_console = |key| {
        let reply = platform.http().send_json(
            "POST",
            "/v1/calendar/notice",
            key,
            &json!({"place": "console"}),
        );
        reply.expect("a response").expect_ok()["event"]["id"].as_u64()
    };
    assert_eq!([in_console("a"), in_console("b")], [Some(2), None]);

    admin(&platform, "calendar remove 2").expect(0);
    admin(&platform, "calendar remove 2").expect(4);
    let events = &admin(&platform, "calendar list --json").json()["events"];
    assert_eq!(
        (&events[0]["entry"]["title"], &events[1]),
        (&json!("Later"), &Value::Null)
    );
    wait_for_audit_entry(&platform, "calendar.remove", "event-2");
}
