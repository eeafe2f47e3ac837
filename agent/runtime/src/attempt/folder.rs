//! An attempt, and the layout of its folder.

use super::{logs, socket};
use agent_core::{Assignment, Key};
use agent_host::beneath;
use cap_std::fs::Dir;
use std::path::{Path, PathBuf};

/// One attempt of one member with its folder: what a runtime works on.
#[derive(Debug)]
pub struct Attempt {
    /// What to run.
    pub assignment: Assignment,
    /// `<agent folder>/attempts/run-17-1-0`; exists before `prepare` is called.
    pub folder: PathBuf,
}

impl Attempt {
    /// Whether it is a pipeline, one of its steps, or a schedule's check of data: all of them run a module of that package.
    pub fn is_pipeline_run(&self) -> bool {
        let module = self.assignment.workload.command.get(2);
        module.is_some_and(|name| name.starts_with("engineersofai_platform.pipelines"))
    }

    /// Its name.
    pub fn key(&self) -> Key {
        self.assignment.key
    }

    /// The run, as tracking knows it.
    pub fn tracked_run(&self) -> String {
        match self.assignment.workload.display_id.as_str() {
            "" => format!("run-{}", self.key().run),
            id => id.to_owned(),
        }
    }

    /// The agent's data folder.
    pub fn agent_folder(&self) -> &Path {
        self.folder.ancestors().nth(2).unwrap_or(&self.folder)
    }

    /// Where the package is unpacked and its files are laid out. The runtime creates it.
    pub fn work(&self) -> PathBuf {
        self.folder.join("work")
    }

    /// Opens that folder, if it exists, without following a link that the workload may have put in its place.
    pub fn open_work(&self) -> std::io::Result<Option<Dir>> {
        match beneath::root(&self.folder)? {
            Some(folder)
                if folder
                    .symlink_metadata("work")
                    .is_ok_and(|metadata| metadata.is_dir()) =>
            {
                beneath::folder(&folder, "work")
            }
            _ => Ok(None),
        }
    }

    /// Whether the coordinator takes its checkpoints, outputs and activity.
    pub fn saves_work(&self) -> bool {
        self.assignment.workload.outputs_limit_bytes.is_some()
    }

    /// Adds a line of the platform's to its log.
    pub fn log_notice(&self, text: &str) {
        if let Err(error) = logs::append_notice(&self.log(), text) {
            tracing::warn!(run = %self.key(), %error, text, "cannot write to the run's log");
        }
    }

    /// What a container sees as `/tmp`.
    pub fn temporary(&self) -> PathBuf {
        self.folder.join("tmp")
    }

    /// What the workload wrote, standard output and error together. Runtimes append.
    pub fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// Where the SDK writes its journal. Exists before `prepare` is called.
    pub fn spool(&self) -> PathBuf {
        self.folder.join("spool")
    }

    /// Where it answers requests, if it serves. Its folder exists once it is prepared.
    pub fn socket(&self) -> Option<PathBuf> {
        let serves = self.assignment.workload.serves;
        serves.then(|| socket::path(&self.folder))
    }
}
