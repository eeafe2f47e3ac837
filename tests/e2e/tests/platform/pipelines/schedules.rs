//! Scheduling one project never silently replaces the schedule of another.

use platform_e2e::Platform;

#[test]
fn schedule_whose_default_name_is_taken_requires_an_explicit_name() {
    let platform = Platform::start();
    let code =
        "import engineersofai_platform as platform\n\n@platform.pipeline\ndef main():\n    pass\n";
    let folder = platform.code("projects", &[("churn.py", code), ("fraud.py", code)]);
    let schedule = |args: &[&str]| {
        platform.cli_in(
            &folder,
            &[&["schedule", "--cron", "0 2 1 1 *"], args].concat(),
        )
    };
    schedule(&["churn.py"]).expect(0);
    schedule(&["churn.py"]).expect(0);
    schedule(&["fraud.py"]).expect(2);
    let other = platform.code("other", &[("churn.py", code)]);
    schedule(&["-C", other.to_str().unwrap(), "churn.py"]).expect(2);
    let replaced = schedule(&["fraud.py", "--name", "main"]);
    replaced.expect(0);
    assert!(replaced.stderr.contains("churn.py"), "{}", replaced.stderr);
}
