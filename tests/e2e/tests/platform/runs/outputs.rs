//! Output files are stored as artifacts, or the run summary explains why not.

use super::checkpoints::{submit, wait_for_success};
use crate::access::secrets::set_secret_from_stdin;
use platform_e2e::Platform;
use serde_json::Value;

fn artifacts(platform: &Platform, run: &str) -> Vec<String> {
    let listed = platform.cli(&["artifacts", "list", run, "--json"]).json();
    let paths = listed
        .as_array()
        .unwrap()
        .iter()
        .map(|file: &Value| file["path"].as_str().unwrap().to_owned());
    paths.filter(|path| !path.starts_with("logs/")).collect()
}

const WRITES: &str = r#"
mkdir -p out .cache env scratch/final
echo weights > out/model.pt; echo more >> changed.txt; echo odd > 'back\slash'
head -c 3000000 /dev/zero > big.bin
touch .cache/x env/pyvenv.cfg scratch/x scratch/final/y
ln -s "$PLATFORM_SECRETS/HF_TOKEN" link
echo "token: $(cat link)" > config.yaml
mkdir ../results; echo up > ../results/score
exit 3
"#;

#[test]
fn every_output_is_stored_or_reported() {
    let mut platform = Platform::start();
    set_secret_from_stdin(&platform, "HF_TOKEN");
    platform
        .cli(&["policy", "set", "--outputs-limit", "1M"])
        .expect(0);
    let files = [
        ("train.sh", WRITES),
        ("changed.txt", "old"),
        (".gitignore", "out/\n"),
        (".platformignore", "\u{feff}scratch/\r\n"),
    ];
    let folder = platform.code("writes", &files);
    let run = |platform: &Platform, flags: &[&str], lines: &[&str]| {
        let ended = platform.cli_in(
            &folder,
            &[&["run", "--secret", "HF_TOKEN"], flags, &["train.sh"]].concat(),
        );
        for line in lines {
            assert!(ended.expect(3).contains(line), "{line}: {}", ended.stdout);
        }
    };
    run(
        &platform,
        &[],
        &[
            "over the limit: big.bin (",
            "platform artifacts download run-1 --from-node",
            "may contain a secret: config.yaml",
            "credentials): .cache/, env/",
            "named by .platformignore: scratch/final/y, scratch/x",
            "special file): link",
        ],
    );
    assert_eq!(
        artifacts(&platform, "run-1"),
        [
            "_parent/results/score",
            "back%5Cslash",
            "changed.txt",
            "out/model.pt"
        ]
    );

    platform.crash_and_restart();
    platform_e2e::eventually("the node uploads the retained files", || {
        (platform
            .cli_in(&folder, &["artifacts", "download", "run-1", "--from-node"])
            .code
            == 0)
            .then_some(())
    });
    assert_eq!(
        std::fs::read(folder.join("run-1/big.bin")).unwrap().len(),
        3_000_000
    );
    assert!(!folder.join("run-1/config.yaml").exists());

    let keep = [
        "--no-keep",
        "--keep=big.bin",
        "--keep=scratch/final",
        "--keep=config.yaml",
        "--keep=typo",
    ];
    run(
        &platform,
        &keep,
        &[
            "not kept (--no-keep): ",
            "out/model.pt",
            "not found (--keep): typo",
        ],
    );
    assert_eq!(
        artifacts(&platform, "run-2"),
        ["big.bin", "scratch/final/y"]
    );
}

#[test]
fn outputs_never_overwrite_existing_artifacts() {
    let platform = Platform::start();
    platform
        .cli(&["policy", "set", "--retry-wait", "1ms"])
        .expect(0);
    let script = r#"
import os, pathlib
import engineersofai_platform as platform
attempt = os.environ["PLATFORM_ATTEMPT"]
pathlib.Path("notes").write_text(attempt)
assert attempt == "2"
with platform.training_run() as run:
    run.log_text("best", "model.txt")
    pathlib.Path("model.txt").write_text("last")
"#;
    let run = submit(&platform, script, "--retries 1");
    wait_for_success(&platform, &run);
    let shown = platform.cli(&["runs", "show", &run]);
    assert!(
        shown.expect(0).contains("changed after logging: model.txt"),
        "{shown:?}"
    );
    platform
        .cli_in(platform.folder(), &["artifacts", "download", &run])
        .expect(0);
    for (path, content) in [
        ("notes", "2"),
        ("attempt-1/notes", "1"),
        ("model.txt", "best"),
        ("attempt-2/model.txt", "last"),
    ] {
        assert_eq!(
            std::fs::read_to_string(platform.folder().join(&run).join(path)).unwrap(),
            content
        );
    }
}

#[test]
fn excluded_outputs_stay_on_the_node() {
    let platform = Platform::start();
    set_secret_from_stdin(&platform, "HF_TOKEN");
    let script = "mkdir -p out saves/deep; touch out/score saves/deep/config.json; echo weights >model.pt\n\
                  cp $PLATFORM_SECRETS/HF_TOKEN saves/token; cd saves; touch $(seq 30)";
    let folder = platform.code(
        "excludes",
        &[
            ("train.sh", script),
            (".platformignore", "saves/\n*.pt\n!*.json\n"),
        ],
    );
    let cli = |command: &str| {
        let output = platform.cli_in(&folder, &command.split(' ').collect::<Vec<_>>());
        output.expect(0).to_owned()
    };
    assert!(cli("run --dry-run train.sh").contains(".platformignore stay on the node"));

    cli("run --secret HF_TOKEN train.sh");
    assert_eq!(artifacts(&platform, "run-1"), ["out/score"]);
    // Excluded files do not make the stored outputs an incomplete data set.
    cli("run --data scores=run-1:out -- test -f data/scores/score");

    cli("artifacts download run-1 --from-node");
    assert_eq!(
        std::fs::read(folder.join("run-1/model.pt")).unwrap(),
        b"weights\n"
    );
    assert!(folder.join("run-1/saves/deep/config.json").exists());
    assert!(!folder.join("run-1/saves/token").exists());
}
