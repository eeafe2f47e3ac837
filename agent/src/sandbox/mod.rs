//! File system sandbox for programs that run as the same OS user as the platform.
//!
//! [`FileRules`] are applied between fork and exec, using the first available mechanism:
//!
//! - A mount namespace in which denied folders are empty. Requires `CAP_SYS_ADMIN`.
//! - Landlock. Grants are recursive, so ancestors of a denied folder get none and cannot receive new entries.
//!
//! Either way, the program cannot change mounts or inspect other processes, whose memory, environment and root would
//! expose the same files: Landlock forbids both, and root loses the [`DROPPED_CAPABILITIES`].
//!
//! Known gaps: with only Landlock, file names can still be listed. Local sockets such as Docker's stay reachable and
//! must do their own access control.

mod mounts;
mod rules;

pub use rules::{Access, FileRules};

use agent_runtime::attachments::Attachment;
use landlock::{
    ABI, Access as _, AccessFs, BitFlags, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset,
    RulesetAttr, RulesetCreated, RulesetCreatedAttr, Scope,
};
use mounts::MountStep;
use rustix::thread::{
    CapabilitySet, LinkNameSpaceType, UnshareFlags, move_into_link_name_space,
    remove_capability_from_bounding_set, unshare_unsafe,
};
use serde::{Deserialize, Serialize};
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::thread;

/// The sandboxing mechanisms available to a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxSupport {
    pub mounts: bool,
    pub landlock: bool,
}

impl SandboxSupport {
    /// Probes each mechanism, because support depends on privileges, the kernel and any enclosing sandbox.
    pub fn detect() -> Self {
        Self {
            mounts: mounts::is_supported(),
            landlock: empty_ruleset(AccessFs::Refer.into(), SignalScope::Unrestricted).is_ok(),
        }
    }

    /// Describes what runs without an image can access if no sandbox mechanism is available.
    pub fn limitation(self) -> Option<&'static str> {
        let is_unconfined = !self.mounts && !self.landlock;
        is_unconfined.then_some("can read the platform's own files, its tokens included")
    }

    /// Describes the run's file access restrictions, for the run's record.
    pub(crate) fn enforcement(self) -> &'static str {
        match self.limitation() {
            None => "files: sandboxed from the platform and other runs",
            Some(_) => "files: not sandboxed (no Landlock)",
        }
    }
}

/// Capabilities that would let root bypass the file rules.
const DROPPED_CAPABILITIES: [CapabilitySet; 9] = [
    CapabilitySet::SYS_ADMIN,
    CapabilitySet::SYS_PTRACE,
    CapabilitySet::PERFMON,
    CapabilitySet::CHECKPOINT_RESTORE,
    CapabilitySet::DAC_READ_SEARCH,
    CapabilitySet::SYS_MODULE,
    CapabilitySet::SYS_RAWIO,
    CapabilitySet::BPF,
    CapabilitySet::MKNOD,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SignalScope {
    /// The program may signal any process that its OS user may signal.
    Unrestricted,
    /// The program may signal only itself and its descendants. Enforced since Linux 6.12.
    Descendants,
}

/// Creates a Landlock ruleset that handles `access` and grants nothing yet.
fn empty_ruleset(access: BitFlags<AccessFs>, signals: SignalScope) -> io::Result<RulesetCreated> {
    let rules = Ruleset::default()
        // Require `Refer` (Linux 5.19): without it, files could not be moved between folders.
        .set_compatibility(CompatLevel::HardRequirement)
        .handle_access(AccessFs::Refer)
        .map_err(io::Error::other)?
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(access)
        .map_err(io::Error::other)?;
    let rules = match signals {
        SignalScope::Unrestricted => rules,
        SignalScope::Descendants => rules.scope(Scope::Signal).map_err(io::Error::other)?,
    };
    rules.create().map_err(io::Error::other)
}

/// Builds the Landlock ruleset. If a mount namespace hides the files, Landlock guards only mounts and other processes.
fn landlock(
    rules: &FileRules,
    support: SandboxSupport,
    signals: SignalScope,
) -> io::Result<Option<RulesetCreated>> {
    if !support.landlock {
        return Ok(None);
    }
    let allow = |ruleset: RulesetCreated, path: &Path, access: BitFlags<AccessFs>| {
        let path = PathFd::new(path).map_err(io::Error::other)?;
        let rule = PathBeneath::new(path, access);
        ruleset.add_rule(rule).map_err(io::Error::other)
    };
    if support.mounts {
        let ruleset = empty_ruleset(AccessFs::Refer.into(), signals)?;
        return allow(ruleset, Path::new("/"), AccessFs::Refer.into()).map(Some);
    }
    // Listing stays allowed, or the ancestors of denied folders could not be listed.
    let all = AccessFs::from_all(ABI::V3) & !AccessFs::ReadDir;
    let reading = AccessFs::ReadFile | AccessFs::Execute;
    let file_access = reading | AccessFs::WriteFile | AccessFs::Truncate;
    let mut ruleset = empty_ruleset(all, signals)?;
    for (path, access) in rules.grants() {
        let access = match access {
            Access::Closed => continue,
            Access::ReadOnly | Access::WriteProtected => reading,
            Access::Open => all,
        };
        let access = if path.is_dir() {
            access
        } else {
            access & file_access
        };
        // Skip paths that have been deleted meanwhile.
        if path.symlink_metadata().is_ok() {
            ruleset = allow(ruleset, &path, access)?;
        }
    }
    Ok(Some(ruleset))
}

/// A sandbox prepared before the fork, because only system calls are safe between fork and exec.
pub(crate) struct Sandbox {
    namespace: MountNamespace,
    landlock: Option<RulesetCreated>,
    /// Working directory, re-entered after the mounts change because the inherited one may be hidden.
    folder: Option<CString>,
}

enum MountNamespace {
    Inherit,
    Create(Vec<MountStep>),
    Join(File),
}

impl Sandbox {
    /// Prepares the sandbox of a run that starts in `folder`.
    ///
    /// # Errors
    ///
    /// The rules cannot be enforced on this machine.
    pub(crate) fn for_run(
        rules: &FileRules,
        support: SandboxSupport,
        folder: &Path,
    ) -> io::Result<Self> {
        Ok(Self {
            namespace: match support.mounts {
                true => MountNamespace::Create(mounts::steps(rules)?),
                false => MountNamespace::Inherit,
            },
            landlock: landlock(rules, support, SignalScope::Descendants)?,
            folder: Some(CString::new(folder.as_os_str().as_bytes())?),
        })
    }

    /// Replaces the attachments' symlinks in `folder` with mounts if the run gets a mount namespace, because tools such
    /// as `find` do not follow symlinks.
    pub(crate) fn mount_attachments(
        mut self,
        folder: &Path,
        attachments: &[Attachment],
    ) -> io::Result<Self> {
        if let MountNamespace::Create(steps) = &mut self.namespace {
            for attachment in attachments {
                let target = folder.join(&attachment.target);
                if target.is_symlink() {
                    // Restore the parent's modification time, by which the agent detects the run's own changes.
                    let parent = File::open(target.parent().unwrap_or(folder))?;
                    let modified = parent.metadata()?.modified()?;
                    fs::remove_file(&target)?;
                    fs::create_dir(&target)?;
                    parent.set_modified(modified)?;
                }
                steps.push(MountStep::attach(
                    &attachment.source,
                    &target,
                    attachment.is_writable,
                )?);
            }
        }
        Ok(self)
    }

    /// Prepares a sandbox with the same view and access as a run's `process`. `rules` is `None` if it is unconfined.
    ///
    /// # Errors
    ///
    /// The rules cannot be enforced, or the process has exited.
    pub(crate) fn for_exec(
        process: u32,
        rules: Option<(&FileRules, SandboxSupport)>,
    ) -> io::Result<Self> {
        let namespace_path = |process: &str| format!("/proc/{process}/ns/mnt");
        let target = namespace_path(&process.to_string());
        let is_same = fs::read_link(&target)? == fs::read_link(namespace_path("self"))?;
        // Leave signals unrestricted, so that the exec session can signal the run in its separate Landlock sandbox.
        let landlock = || match rules {
            Some((rules, support)) => landlock(rules, support, SignalScope::Unrestricted),
            None => Ok(None),
        };
        if is_same {
            return Ok(Self {
                namespace: MountNamespace::Inherit,
                landlock: landlock()?,
                folder: None,
            });
        }
        let mounts = File::open(target)?;
        // Resolve paths in the run's namespace, because the agent service has a private `/tmp`.
        let landlock = thread::scope(|scope| {
            let handle = scope.spawn(|| {
                // SAFETY: only this thread's file system attributes are unshared; the descriptor table stays shared.
                #[allow(
                    unsafe_code,
                    reason = "unshare(CLONE_FS) has no safe API, and the thread needs it to change its mounts"
                )]
                unsafe { unshare_unsafe(UnshareFlags::FS) }?;
                enter(&mounts)?;
                landlock()
            });
            handle.join()
        });
        let panicked = |_| {
            Err(io::Error::other(
                "panicked while building the Landlock ruleset",
            ))
        };
        Ok(Self {
            landlock: landlock.unwrap_or_else(panicked)?,
            namespace: MountNamespace::Join(mounts),
            folder: None,
        })
    }

    pub(crate) fn apply_to(mut self, command: &mut Command) {
        // SAFETY: between fork and exec, `enforce` only makes system calls on prepared data. It takes no lock, and
        // allocates only to report an error that terminates the child.
        #[allow(unsafe_code, reason = "the sandbox must apply only to the child")]
        unsafe {
            command.pre_exec(move || self.enforce());
        }
    }

    fn enforce(&mut self) -> io::Result<()> {
        match &mut self.namespace {
            MountNamespace::Inherit => {}
            MountNamespace::Create(steps) => mounts::apply(steps)?,
            MountNamespace::Join(mounts) => enter(mounts)?,
        }
        if let Some(folder) = &self.folder {
            rustix::process::chdir(folder.as_c_str())?;
        }
        for capability in DROPPED_CAPABILITIES {
            // Ignore errors: a process that cannot drop capabilities has no dangerous ones to begin with.
            let _ = remove_capability_from_bounding_set(capability);
        }
        // Landlock goes last, because it forbids the preceding steps.
        let landlock = self.landlock.take().map(RulesetCreated::restrict_self);
        match landlock {
            Some(Err(_)) => Err(io::Error::last_os_error()),
            Some(Ok(_)) | None => Ok(()),
        }
    }
}

fn enter(mounts: &File) -> io::Result<()> {
    move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_e2e::{preconditions, skip, skip_part};
    use std::process::Stdio;

    struct Fixture {
        folder: tempfile::TempDir,
        rules: FileRules,
    }

    /// Creates a platform home with a token and two runs, and a user folder.
    fn fixture() -> Fixture {
        let folder = tempfile::tempdir_in("/var/tmp").unwrap();
        let at = |path: &str| folder.path().join(path);
        for (path, text) in [
            ("home/token", "secret"),
            ("home/runs/1/file", "own"),
            ("home/runs/2/file", "another's"),
            ("home/sdk/file", "shared"),
            ("user/file", "the user's"),
        ] {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            fs::write(at(path), text).unwrap();
        }
        std::os::unix::fs::symlink(at("home"), at("user/link")).unwrap();
        let mut rules = FileRules::default();
        rules.set(&at("user/link"), Access::Closed);
        rules.set(&at("home/runs/1"), Access::Open);
        rules.set(&at("home/sdk"), Access::ReadOnly);
        Fixture { folder, rules }
    }

    fn run_sandboxed(fixture: &Fixture, support: SandboxSupport, script: &str) -> Vec<String> {
        let folder = fixture.folder.path().join("home/runs/1");
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", script])
            .current_dir(&folder)
            .env("M", fixture.folder.path())
            .stderr(Stdio::null());
        let sandbox = Sandbox::for_run(&fixture.rules, support, &folder).unwrap();
        sandbox.apply_to(&mut command);
        let output = command.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn sandbox_allows_own_files_and_denies_platform_files() {
        if !preconditions::has_landlock() {
            return skip("no Landlock");
        }
        let can_mount = preconditions::can_mount();
        if !can_mount {
            skip_part("the mount namespace case", "needs root");
        }
        let detected = SandboxSupport::detect();
        assert_eq!((detected.landlock, detected.mounts), (true, can_mount));
        let [landlock, mounts] = [false, true].map(|mounts| SandboxSupport {
            mounts,
            landlock: !mounts,
        });
        for support in [detected, landlock, mounts] {
            if support.mounts && !can_mount {
                continue;
            }
            let fixture = fixture();
            let reads = "for file in $M/home/token $M/user/link/token ../../token /proc/$PPID/root$M/home/token \
                         $M/home/runs/2/file file $M/home/sdk/file $M/user/file; do
                         cat $file >/dev/null && echo yes || echo no; done
                         cat /proc/$PPID/environ | wc -c";
            let expected = [["no"; 5].as_slice(), &["yes", "yes", "yes", "0"]].concat();
            assert_eq!(
                run_sandboxed(&fixture, support, reads),
                expected,
                "{support:?}"
            );
            let writes = "for file in $M/home/new $M/home/token $M/home/sdk/new $M/home/sdk/file new $M/user/new; do
                          (echo x >>$file) && echo yes || echo no; done
                          mv new $M/user/moved && cat $M/user/moved; umount $M/home || echo no";
            let expected = ["no", "no", "no", "no", "yes", "yes", "x", "no"];
            assert_eq!(
                run_sandboxed(&fixture, support, writes),
                expected,
                "{support:?}"
            );
            let token = fixture.folder.path().join("home/token");
            assert_eq!(fs::read_to_string(token).unwrap(), "secret");
        }
    }

    #[test]
    fn exec_session_has_same_file_access_as_run() {
        if !preconditions::has_landlock() {
            return skip("no Landlock");
        }
        let support = SandboxSupport::detect();
        let fixture = fixture();
        let folder = fixture.folder.path().join("home/runs/1");
        let mut run = Command::new("cat");
        run.stdin(Stdio::piped()).stdout(Stdio::piped());
        let sandbox = Sandbox::for_run(&fixture.rules, support, &folder).unwrap();
        sandbox.apply_to(&mut run);
        let mut run = run.spawn().unwrap();
        let mut exec = Command::new("/bin/sh");
        exec.args([
            "-c",
            "cat $M/home/runs/1/file; cat $M/home/token; kill $RUN",
        ])
        .env("M", fixture.folder.path())
        .env("RUN", run.id().to_string())
        .stderr(Stdio::null());
        let rules = Some((&fixture.rules, support));
        let sandbox = Sandbox::for_exec(run.id(), rules).unwrap();
        sandbox.apply_to(&mut exec);
        assert_eq!(exec.output().unwrap().stdout, b"own");
        assert_eq!(
            run.wait().unwrap().code(),
            None,
            "the run should be killed by a signal"
        );
    }

    #[test]
    fn run_with_secrets_can_create_shared_memory() {
        if !preconditions::has_landlock() {
            return skip("no Landlock");
        }
        let secrets = tempfile::tempdir_in("/dev/shm").unwrap();
        for name in ["own", "other"] {
            fs::create_dir(secrets.path().join(name)).unwrap();
            fs::write(secrets.path().join(name).join("KEY"), format!("{name}\n")).unwrap();
        }
        let mut fixture = fixture();
        fixture.rules.set(secrets.path(), Access::Closed);
        fixture.rules.set(&secrets.path().join("own"), Access::Open);

        let folder = secrets.path().display();
        let script = format!(
            "echo new >{folder}.new; cat {folder}.new {folder}/own/KEY $M/home/token; rm {folder}.new"
        );
        let detected = SandboxSupport::detect();
        for mounts in [false, detected.mounts] {
            let support = SandboxSupport { mounts, ..detected };
            assert_eq!(run_sandboxed(&fixture, support, &script), ["new", "own"]);
        }
        if detected.mounts {
            assert_eq!(
                run_sandboxed(&fixture, detected, &format!("cat {folder}/*/KEY")),
                ["own"]
            );
        }
    }
}
