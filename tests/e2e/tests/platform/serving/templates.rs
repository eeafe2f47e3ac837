//! A project created from a template can be trained, deployed and queried with the commands that `platform new` prints.

use platform_e2e::Platform;
use platform_e2e::platform::finish;
use serde_json::Value;
use std::fs;

#[test]
fn template_project_trains_deploys_and_predicts_in_four_commands() {
    let platform = Platform::start();
    let parent = platform.folder();
    let create = ["new", "--template", "tabular-classifier", "My Churn"];
    let created = platform.cli_in(parent, &create);
    let output = created.expect(0);
    for next in [
        "Created project at",
        "platform run --dev",
        "platform deploy",
    ] {
        assert!(output.contains(next), "{output}");
    }
    let folder = parent.join("My Churn");
    let record = fs::read_to_string(folder.join(".platform.json")).expect("a record");
    assert!(
        record.starts_with("{\n  \"project_name\": \"my-churn\""),
        "{record}"
    );
    let again = platform.cli_in(parent, &create);
    assert!(again.stderr.contains("already exists"), "{again:?}");
    again.expect(2);

    let trained = platform.cli_in(&folder, &["run", "--dev"]);
    trained.expect(0);
    let deployed = platform.cli_in(&folder, &["deploy"]);
    assert!(deployed.expect(0).contains("my-churn/v1"), "{deployed:?}");
    let mut predict = platform.command(&["predict", "my-churn", "--version", "1", "--json"]);
    let response: Value = finish(predict.current_dir(&folder)).json();
    assert_eq!(
        response["predictions"].as_array().map(Vec::len),
        Some(3),
        "{response}"
    );

    let label = [
        "label",
        "my-churn",
        "--version",
        "1",
        "@data/customers.csv",
        "--json",
    ];
    let measured: Value = finish(platform.command(&label).current_dir(&folder)).json();
    assert_eq!(measured["rows"], 2000, "{measured}");
    assert!(measured["accuracy"].as_f64() > Some(0.75), "{measured}");

    // `platform start` skips the steps that are already done.
    let guided = platform.cli_in(parent, &["start", "My Churn"]);
    assert!(guided.expect(0).contains("predictions"), "{guided:?}");
    assert!(!guided.stderr.contains("3 of 4"), "{guided:?}");
    assert!(guided.stderr.contains("4 of 4"), "{guided:?}");
}
