//! End-to-end test of the adoption report: the user directory, notes, usage counts and visibility of names.

use platform_e2e::Platform;
use platform_e2e::platform::finish;
use platform_e2e::wait::eventually;
use serde_json::json;

const PEOPLE: &str =
    "\u{feff}User;Team;E-Mail\r\neng-01;search;one@example.com\r\neng-02;ads;two@example.com\r\n";
const SCRIPT: &str = "import engineersofai_platform as platform\n\
                      with platform.training_run(name='train') as run:\n    run.log_metrics({'loss': 0.5})\n";

#[test]
fn adoption_report_counts_usage_and_hides_names_from_members() {
    let mut platform = Platform::start();
    let folder = platform.code("team", &[("people.csv", PEOPLE), ("train.py", SCRIPT)]);
    let dry_run = platform.cli_in(
        &folder,
        &["people", "import", "people.csv", "--dry-run", "--json"],
    );
    assert_eq!(dry_run.json()["added"], json!(["eng-01", "eng-02"]));
    assert_eq!(
        platform.cli(&["people", "list", "--json"]).json()["people"],
        json!([])
    );
    platform
        .cli_in(&folder, &["people", "import", "people.csv"])
        .expect(0);
    platform
        .cli(&["adoption", "note", "deployment", "--count", "2"])
        .expect(0);
    platform.crash_and_restart();

    let created = platform
        .cli(&[
            "tokens", "create", "--user", "eng-01", "--role", "member", "--json",
        ])
        .json();
    let secret = created["secret"].as_str().expect("a secret");
    let as_member = |arguments: &[&str]| {
        let mut command = platform.command(arguments);
        finish(
            command
                .current_dir(&folder)
                .env("PLATFORM_URL", platform.url())
                .env("PLATFORM_TOKEN", secret),
        )
    };
    as_member(&["run", "--tag", "team=search", "train.py"]).expect(0);
    // Sum this quarter and the previous one, so that the test also passes at a week or quarter boundary.
    eventually("the run and the note are counted", || {
        let report = platform
            .cli(&["adoption", "report", "--quarter", "this", "--json"])
            .json();
        let both = |name: &str| {
            Some(report["counts"][name].as_u64()? + report["previous"][name].as_u64()?)
        };
        (both("logged_experiments")? == 1 && both("noted_deployments")? == 2).then_some(())
    });
    let report = ["adoption", "report", "--week", "this"];
    let (full, public) = (platform.cli(&report), as_member(&report));
    for text in [full.expect(0), public.expect(0)] {
        assert!(text.starts_with("## Platform Adoption Report - "), "{text}");
        assert!(
            text.contains("User Adoption: 50% (1/2 engineers)"),
            "{text}"
        );
    }
    assert!(
        full.stdout
            .contains("- eng-02 (ads): has not tried the platform"),
        "{full:?}"
    );
    assert!(!public.stdout.contains("eng-02"), "{public:?}");

    let own = as_member(&["people", "show", "--json"]).json();
    assert_eq!(own["person"]["email"], "one@example.com");
    assert!(own["last_use_us"].is_u64(), "{own}");
    as_member(&["people", "show", "eng-02"]).expect(3);
    platform
        .cli(&["adoption", "report", "--week", "2999-W01"])
        .expect(2);
}
