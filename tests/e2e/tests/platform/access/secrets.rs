//! Secrets from the command line to a script, and exceptions of a tenant from an administrator to a container.

use crate::nodes::docker::{IMAGE, with_engine};
use platform_e2e::Platform;
use platform_e2e::platform::finish;
use std::fs::{self, File};
use std::process::Command;

const VALUE: &str = "hf_5ecret-of-nlp";
/// Says it backwards: what it prints is in its log.
const SCRIPT: &str = "import engineersofai_platform as platform\n\
                      print('read', platform.secret('HF_TOKEN')[::-1])\n";

pub fn set_by_pipe(platform: &Platform, name: &str) {
    let path = platform.folder().join("value");
    fs::write(&path, format!("{VALUE}\n")).expect("a file");
    let mut set = platform.command(&["secrets", "set", name]);
    let told = set.stdin(File::open(&path).expect("the file")).output();
    let told = String::from_utf8(told.expect("it starts").stdout).expect("text");
    assert!(told.contains("--secret HF_TOKEN"), "{told}");
    fs::remove_file(path).expect("it was there");
}

#[test]
fn a_secret_reaches_the_script_that_asked_for_it_and_is_nowhere_else() {
    let mut platform = Platform::start();
    let folder = platform.code("secretive", &[("train.py", SCRIPT)]);
    let run = |platform: &Platform| {
        let asked = ["run", "--tag", "team=nlp", "--secret", "HF_TOKEN"];
        platform.cli_in(&folder, &[&asked[..], &["train.py"]].concat())
    };
    let refused = run(&platform);
    let told = &refused.stderr;
    assert!(
        refused.code != 0 && told.contains("platform secrets set"),
        "{told}"
    );

    set_by_pipe(&platform, "HF_TOKEN");
    let backwards: String = VALUE.chars().rev().collect();
    let read = format!("read {backwards}");
    assert!(run(&platform).expect(0).contains(&read));
    let data = platform.home().join("data");
    let found = finish(
        Command::new("grep")
            .args(["-rl", "-D", "skip", VALUE])
            .arg(&data),
    );
    assert_eq!(found.stdout, "", "on no disk: {found:?}");
    for told in [
        platform.cli(&["secrets", "list", "--json"]),
        platform.cli(&["audit", "list", "--json"]),
        platform.cli(&["runs", "list", "--json"]),
    ] {
        assert!(told.expect(0).contains("HF_TOKEN") && !told.stdout.contains(VALUE));
    }

    platform.crash_and_restart();
    assert!(run(&platform).expect(0).contains(&read), "after a restart");
    platform.cli(&["secrets", "remove", "HF_TOKEN"]).expect(0);
    assert_ne!(run(&platform).code, 0);
}

#[test]
fn a_tenant_of_which_an_administrator_says_why_may_change_the_files_of_its_images() {
    let Some(platform) = with_engine() else {
        return;
    };
    let asked = ["run", "--tag", "team=nlp", "--image", IMAGE, "--", "touch"];
    let run = || platform.cli(&[&asked[..], &["/opened"]].concat());
    assert_ne!(run().code, 0, "the image is read-only");
    let reason = ["--reason", "the simulator writes beside its own program"];
    let allow = ["tenants", "allow", "default", "writable-root"];
    assert_ne!(
        platform
            .cli(&[&allow[..], &["--reason", "so"]].concat())
            .code,
        0
    );
    let allowed = platform.cli(&[&allow[..], &reason].concat());
    assert!(allowed.expect(0).contains(reason[1]), "{allowed:?}");
    run().expect(0);
    let disallow = ["tenants", "disallow", "default", "writable-root"];
    platform.cli(&disallow).expect(0);
    assert_ne!(run().code, 0);
}
