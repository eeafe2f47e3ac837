//! Finds the commit of a checkout, and the files that change when `HEAD` moves.

use std::path::Path;
use std::process::Command;

/// The commit that is checked out.
pub struct Head {
    /// Abbreviated hash and commit date.
    pub commit: String,
    /// Git files to watch. At least one of them changes or disappears whenever `HEAD` moves.
    pub watched: Vec<String>,
}

/// Reads `HEAD`. Returns `None` without Git, outside a checkout, or if no file can be watched for new commits.
pub fn read(root: &Path) -> Option<Head> {
    let file = |name: &str| {
        let path = root.join(git(root, &["rev-parse", "--git-path", name])?);
        path.to_str().filter(|_| path.is_file()).map(str::to_owned)
    };
    let mut watched = vec![file("HEAD")?];
    // Git's reftable format has no file per ref, so watch this worktree's table list and the shared table list.
    if let Some(tables) = file("reftable/tables.list") {
        let shared = root.join(git(root, &["rev-parse", "--git-common-dir"])?);
        let shared = shared.join("reftable/tables.list");
        watched.extend([tables, shared.to_str()?.to_owned()]);
    } else if let Some(branch) = git(root, &["symbolic-ref", "--quiet", "HEAD"]) {
        // A branch in `packed-refs` has no ref file, so watch its reflog, which the next commit appends to.
        watched.push(file(&branch).or_else(|| file(&format!("logs/{branch}")))?);
    }
    let log = [
        "log",
        "-1",
        "--no-show-signature",
        "--abbrev=8",
        "--date=short",
        "--format=%h %cd",
    ];
    let commit = git(root, &log)?;
    Some(Head { commit, watched })
}

fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .current_dir(root)
        // Do not search parent folders: a source archive unpacked in another repository would get the wrong commit.
        .arg("--git-dir=.git")
        .args(arguments)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::PathBuf;

    /// A temporary repository with one commit.
    struct Repository(PathBuf);

    impl Repository {
        fn new(name: &str) -> Self {
            let name = format!("platform-version-{}-{name}", std::process::id());
            let root = std::env::temp_dir().join(name);
            fs::create_dir(&root).unwrap();
            run(&root, "init");
            run(&root, "commit --allow-empty -m first");
            Self(root)
        }
    }

    impl Drop for Repository {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn run(root: &Path, arguments: &str) {
        let output = Command::new("git")
            .current_dir(root)
            // Isolate Git from the user's configuration and from environment variables set by a Git hook.
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("GIT_COMMITTER_DATE", "2026-12-26T12:00:00Z")
            .args(["-c", "user.name=Ada", "-c", "user.email=ada@example.com"])
            .args(arguments.split(' '))
            .output()
            .unwrap();
        assert!(output.status.success(), "git {arguments}: {output:?}");
    }

    fn assert_commit_is_noticed(root: &Path) {
        let before = read(root).unwrap();
        let contents = || -> Vec<_> {
            let files = before.watched.iter();
            files.map(|file| fs::read(file).ok()).collect()
        };
        let old_contents = contents();
        assert!(old_contents.iter().all(Option::is_some));
        run(root, "commit --allow-empty -m next");
        assert_ne!(contents(), old_contents);
        let hash = git(root, &["rev-parse", "HEAD"]).unwrap();
        let expected = format!("{} 2026-12-26", &hash[..8]);
        assert_eq!(read(root).unwrap().commit, expected);
    }

    #[test]
    fn new_git_commit_is_detected_in_every_kind_of_checkout() {
        let repository = Repository::new("kinds");
        let root = &repository.0;
        assert_commit_is_noticed(root);
        run(root, "pack-refs --all");
        assert_commit_is_noticed(root);
        run(root, "worktree add -b other linked");
        assert_commit_is_noticed(&root.join("linked"));
        run(root, "checkout --detach");
        assert_commit_is_noticed(root);
    }

    #[test]
    fn omits_commit_when_new_commits_cannot_be_detected() {
        let repository = Repository::new("stale");
        run(&repository.0, "pack-refs --all");
        fs::remove_dir_all(repository.0.join(".git/logs")).unwrap();
        assert!(read(&repository.0).is_none());
    }

    #[test]
    fn unpacked_source_archive_does_not_report_commit_of_enclosing_repository() {
        let repository = Repository::new("archive");
        let unpacked = repository.0.join("unpacked");
        fs::create_dir(&unpacked).unwrap();
        assert!(read(&unpacked).is_none());
    }
}
