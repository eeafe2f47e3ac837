//! Runs an unmodified MLflow script on the platform.

use platform_e2e::Platform;
use serde_json::Value;
use std::fs;

const SCRIPT: &str = r#"
import mlflow, os, pandas

class Double(mlflow.pyfunc.PythonModel):
    def predict(self, context, model_input, params=None):
        return model_input["x"] * 2

mlflow.set_experiment("doubles")
with mlflow.start_run(run_name="double") as run:
    assert run.info.run_id == os.environ["PLATFORM_RUN_ID"], run.info.run_id
    mlflow.log_param("factor", 2)
    for step in range(20):
        mlflow.log_metric("loss", 1 / (step + 1), step=step)
    mlflow.log_text("done", "notes/end.txt")
    mlflow.pyfunc.log_model(
        name="model", python_model=Double(), input_example=pandas.DataFrame({"x": [1, 2]}),
        registered_model_name="double", pip_requirements=["mlflow-skinny", "pandas", "cloudpickle"])
"#;

#[test]
fn unmodified_mlflow_script_runs_and_its_model_is_served() {
    let platform = Platform::start();
    let folder = platform.folder().join("project");
    fs::create_dir(&folder).expect("a folder");
    fs::write(folder.join("train.py"), SCRIPT).expect("a script");
    let packages = "mlflow-skinny\npandas\ncloudpickle\n";
    fs::write(folder.join("requirements.txt"), packages).expect("requirements");
    let trained = platform.cli_in(&folder, &["run", "--tag", "team=growth", "train.py"]);
    trained.expect(0);

    let find = [
        "runs",
        "list",
        "--where",
        "metrics.loss < 0.1 and params.factor = '2'",
    ];
    let found = platform.cli(&find);
    assert!(found.expect(0).contains("0.05"), "{found:?}");
    let plot = platform.cli(&["runs", "plot", "run-1", "loss"]);
    assert!(
        plot.expect(0).contains("last 0.05, min 0.05, max 1"),
        "{plot:?}"
    );
    let unknown = platform.cli(&["runs", "plot", "run-1", "lost"]);
    assert!(unknown.stderr.contains("loss"), "{unknown:?}");
    let shown: Value = platform.cli(&["runs", "show", "run-1", "--json"]).json();
    let artifacts = shown["tracked"]["artifacts"].to_string();
    assert!(artifacts.contains("notes/end.txt"), "{artifacts}");

    platform.cli(&["deploy", "double"]).expect(0);
    let rows = r#"[{"x": 21}]"#;
    let response: Value = platform
        .cli(&["predict", "double", "--version", "1", rows, "--json"])
        .json();
    assert_eq!(response["predictions"][0], 42, "{response}");
}
