//! `platform demo` fills only an empty platform, with data that is marked, adds up and can be removed.

use platform_e2e::{Platform, eventually};
use rustix::process::Signal;
use serde_json::Value;

#[test]
fn demo_does_not_overwrite_a_login_in_its_data_folder() {
    let platform = Platform::start();
    let home = platform.home();
    // The address is in use, so that a demo that does start fails instead of serving for ever.
    let url = platform.url();
    let address = url.trim_start_matches("http://");
    let refused = platform.cli(&[
        "demo",
        "--data",
        home.to_str().unwrap(),
        "--listen",
        address,
    ]);
    assert!(
        refused.stderr.contains("has a saved login"),
        "{}",
        refused.stderr
    );
    assert!(!home.join("sample").exists());
}

fn assert_settings_move_to_an_empty_platform(demo: &Platform) {
    let export = |platform: &Platform| platform.cli(&["settings", "export"]).expect(0).to_owned();
    let empty = Platform::start();
    let file = empty.folder().join("settings.toml");
    let apply = ["settings", "apply", file.to_str().unwrap(), "--json"];
    let settings = export(demo);

    std::fs::write(&file, &settings).unwrap();
    assert_eq!(empty.cli(&apply).json()["applied"], true);
    assert_eq!(empty.cli(&apply).json()["applied"], false);

    std::fs::write(&file, "[[tenant]]\nname = 'new'\nparent = 'nobody'").unwrap();
    assert!(empty.cli(&apply).stderr.contains("line 3"));
    std::fs::write(&file, "[policy]").unwrap();
    assert!(
        empty
            .cli(&[&apply[..], &["--prune"]].concat())
            .stderr
            .contains("--yes")
    );
    assert_eq!(export(&empty), settings);
}

#[test]
fn demo_fills_only_an_empty_platform_and_survives_a_restart() {
    let mut platform = Platform::start();
    assert_eq!(
        platform.cli(&["demo", "--json"]).json()["sample_data"],
        true
    );
    platform.crash_and_restart();
    assert!(platform.cli(&["whoami"]).expect(0).contains("sample data"));
    assert!(
        platform
            .cli(&["demo"])
            .stderr
            .contains("already has sample data")
    );
    platform.cli(&["audit", "verify"]).expect(0);
    platform.cli(&["cluster", "admin-token"]).expect(0);
    eventually("the sample model answers", || {
        (platform.cli(&["predict", "search-ranker"]).code == 0).then_some(())
    });

    let rows = |by: &str| {
        platform.http().get(&format!("/v1/cost?since_us=0&by={by}"))["rows"]
            .as_array()
            .unwrap()
            .clone()
    };
    let marked = rows("tag:sample-data");
    assert_eq!((marked.len(), marked[0]["key"].as_str()), (1, Some("true")));
    let ledger = rows("run");
    assert!(ledger.len() > 200, "{}", ledger.len());
    let mut compared = 0;
    for row in ledger.iter().step_by(10) {
        let run = platform.run(row["key"].as_str().unwrap().split(' ').next().unwrap());
        if run["state"] != "running" {
            assert_eq!(
                run["cost_micro"].as_u64().unwrap(),
                row["cost_micro"],
                "{row}"
            );
            compared += 1;
        }
    }
    assert!(compared > 15);

    assert_settings_move_to_an_empty_platform(&platform);

    let remove = ["demo", "--remove", "--yes"];
    assert!(
        platform
            .cli(&remove)
            .stderr
            .contains("stop that platform first")
    );
    platform.stop(Signal::TERM);
    platform.cli(&remove).expect(0);
    platform.launch();
    platform.wait_until_ready();
    platform.cli(&["tenants", "create", "real"]).expect(0);
    let refused = platform.cli(&["demo"]);
    assert!(
        refused.code != 0 && refused.stderr.contains("has data (1 tenant)"),
        "{}",
        refused.stderr
    );
    assert_ne!(
        platform.http().get("/v1/whoami")["sample_data"],
        Value::Bool(true)
    );
}
