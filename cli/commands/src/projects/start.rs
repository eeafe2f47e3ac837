//! `platform start`: a tutorial that trains and deploys a first model. Each step runs an ordinary command. Completed
//! steps are skipped, so an interrupted tutorial can be resumed.

use clap::Args;
use cli_client::{Client, Global, escape};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_project::templates::{self, METADATA_FILE};
use platform_proto::http::{DeploymentView, ModelView, Whoami};
use std::path::{Path, PathBuf};
use std::process::Command;

const TEMPLATE: &str = "tabular-classifier";
const STEPS: usize = 4;

/// `platform start`.
#[derive(Debug, Args)]
pub struct Start {
    /// Folder of your first project
    #[arg(value_name = "FOLDER", default_value = "first-model")]
    pub folder: PathBuf,
}

pub async fn run(global: &Global, printer: &Printer, args: Start) -> Outcome {
    let client = global.client()?;
    let whoami: Whoami = client.get("/v1/whoami").await?;
    let folder = &args.folder;
    let tutorial = Tutorial {
        global,
        printer,
        resume_command: format!("platform start {}", folder.display()),
    };

    if !folder.join(METADATA_FILE).exists() {
        let name = format!("{}-first-model", whoami.user);
        let target = folder.display().to_string();
        let command = ["new", "--template", TEMPLATE, "--name", &name, &target];
        tutorial.step(
            1,
            "create a project with code, sample data and tests",
            Path::new("."),
            &command,
        )?;
    }
    let model = templates::project(folder)?.project_name;
    if latest_version(&client, &model).await.is_none() {
        tutorial.step(
            2,
            "train a model, record the run and register the model",
            folder,
            &["run"],
        )?;
    }
    let version = latest_version(&client, &model).await.ok_or_else(|| {
        Failure::error(format!("the run did not register model {model}")).hint("platform ps")
    })?;
    let path = format!("/v1/deployments/{}", escape(&model));
    let deployment = client.get::<DeploymentView>(&path).await;
    if !deployment.is_ok_and(|deployment| {
        deployment
            .releases
            .iter()
            .any(|release| release.version == version)
    }) {
        tutorial.step(
            3,
            "test the model and serve it at a URL",
            folder,
            &["deploy"],
        )?;
    }
    let version = version.to_string();
    let predict = ["predict", &model, "--version", &version];
    tutorial.step(4, "request a prediction", folder, &predict)?;
    printer.note(&format!(
        "\ndone. {0}/README.md explains how to use your own data; then:\n  cd {0}\n  platform run\n  platform deploy {model} --production",
        folder.display()
    ));
    Ok(exit::DONE)
}

async fn latest_version(client: &Client, model: &str) -> Option<u64> {
    let path = format!("/v1/models/{}", escape(model));
    let model: ModelView = client.get(&path).await.ok()?;
    model.versions.last().map(|version| version.version)
}

struct Tutorial<'a> {
    global: &'a Global,
    printer: &'a Printer,
    resume_command: String,
}

impl Tutorial<'_> {
    /// Prints a `platform` command and runs it as a subprocess.
    fn step(
        &self,
        number: usize,
        title: &str,
        folder: &Path,
        command: &[&str],
    ) -> Result<(), Failure> {
        let paint = self.printer.err;
        self.printer.note(&format!(
            "\n{}\n$ platform {}",
            paint.bold(&format!("{number} of {STEPS}: {title}")),
            command.join(" ")
        ));
        let executable = std::env::current_exe().map_err(|error| {
            Failure::error(format!("failed to locate the current executable: {error}"))
        })?;
        let mut child = Command::new(executable);
        child.args(command).current_dir(folder);
        let flags = [("--json", self.global.json), ("--quiet", self.global.quiet)];
        child.args(
            flags
                .iter()
                .filter(|(_, is_set)| *is_set)
                .map(|(flag, _)| flag),
        );
        // Pass `--url` and `--token` through the environment.
        let variables = [
            ("PLATFORM_URL", &self.global.url),
            ("PLATFORM_TOKEN", &self.global.token),
        ];
        for (variable, value) in variables {
            child.envs(value.as_ref().map(|value| (variable, value)));
        }
        let status = child
            .status()
            .map_err(|error| Failure::error(format!("failed to start the command: {error}")))?;
        if status.success() {
            return Ok(());
        }
        let failure = Failure::error("this step failed; see the error above");
        Err(failure.hint(format!(
            "fix the error, then resume with: {}",
            self.resume_command
        )))
    }
}
