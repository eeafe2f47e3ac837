//! Company templates, loaded from the folder or Git commit that the policy specifies.

use super::{File, Template, from_files};
use cli_output::failure::{Failure, on_path};
use std::borrow::Cow;
use std::fs;
use std::io::Read as _;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use tar::{Archive, EntryType};

/// Maximum total size of the templates, including sample data.
const MAX_TOTAL_BYTES: u64 = 50 << 20;

/// Loads the templates at `location`, a folder or `URL#COMMIT`. Commits are cached indefinitely.
pub fn read(location: &str, cache: &Path) -> Result<Vec<Template>, Failure> {
    let files = match location.rsplit_once('#') {
        Some((url, commit)) => read_commit(url, commit, cache)?,
        None => read_folder(Path::new(location))?,
    };
    from_files(files).into_iter().collect()
}

/// Reads all files under `root`, with relative paths.
pub fn read_folder(root: &Path) -> Result<Vec<File>, Failure> {
    let mut files = Vec::new();
    let mut remaining_bytes = MAX_TOTAL_BYTES;
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).map_err(on_path("read", &folder))? {
            let entry = entry.map_err(on_path("read", &folder))?;
            let path = entry.path();
            let metadata = fs::symlink_metadata(&path).map_err(on_path("read", &path))?;
            let name = path.strip_prefix(root).unwrap_or(&path);
            if metadata.is_dir() {
                let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
                folders.extend((!is_hidden).then_some(path));
            } else if metadata.is_file() {
                remaining_bytes = deduct_size(remaining_bytes, metadata.len())?;
                let content = fs::read(&path).map_err(on_path("read", &path))?;
                files.push((name.to_owned(), Cow::Owned(content)));
            } else {
                return Err(not_a_regular_file(name));
            }
        }
    }
    files.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(files)
}

fn deduct_size(remaining_bytes: u64, bytes: u64) -> Result<u64, Failure> {
    remaining_bytes.checked_sub(bytes).ok_or_else(|| {
        Failure::error("the templates are larger than 50 MiB")
            .hint("keep large data on storage that runs can read")
    })
}

/// Builds the error for a symlink or special file. A template's symlink could expose any of the user's files.
fn not_a_regular_file(path: &Path) -> Failure {
    Failure::error(format!("{} is not a regular file", path.display()))
        .allowed("only regular files and folders in templates")
}

/// Reads a commit's files with `git archive`, which avoids the hooks, filters and submodules of a checkout.
fn read_commit(url: &str, commit: &str, cache: &Path) -> Result<Vec<File>, Failure> {
    let tarball = cache.join(format!("{commit}.tar"));
    if !tarball.is_file() {
        fs::create_dir_all(cache).map_err(on_path("create", cache))?;
        let repository = cache.join(format!("{commit}.{}.git", std::process::id()));
        let partial = repository.with_extension("tar");
        let fetched = fetch(url, commit, &repository, &partial);
        let _ = fs::remove_dir_all(&repository);
        fetched?;
        fs::rename(&partial, &tarball).map_err(on_path("write", &tarball))?;
    }
    unpack(&tarball)
}

fn fetch(url: &str, commit: &str, repository: &Path, tarball: &Path) -> Result<(), Failure> {
    git(Command::new("git")
        .args(["init", "--quiet", "--bare"])
        .arg(repository))?;
    let git_in_repository = || {
        let mut git = Command::new("git");
        git.arg("-C").arg(repository);
        git
    };
    git(git_in_repository().args([
        "fetch",
        "--quiet",
        "--depth=1",
        "--no-tags",
        "--",
        url,
        commit,
    ]))?;
    git(git_in_repository()
        .args(["archive", "--format=tar", "--output"])
        .arg(tarball)
        .arg(commit))
}

fn git(command: &mut Command) -> Result<(), Failure> {
    // Disable password prompts: the user would not see them, and git would wait forever.
    command.env("GIT_TERMINAL_PROMPT", "0");
    let output = command
        .output()
        .map_err(|error| Failure::error(format!("failed to start git: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last = stderr.trim().lines().last().unwrap_or("git failed");
    Err(Failure::error(last.to_owned())
        .hint("check that git can read the repository from this machine"))
}

fn unpack(tarball: &Path) -> Result<Vec<File>, Failure> {
    let failed = |error| on_path("read", tarball)(error);
    let mut archive = Archive::new(fs::File::open(tarball).map_err(failed)?);
    let mut files = Vec::new();
    let mut remaining_bytes = MAX_TOTAL_BYTES;
    for entry in archive.entries().map_err(failed)? {
        let mut entry = entry.map_err(failed)?;
        let path: PathBuf = entry.path().map_err(failed)?.into_owned();
        match entry.header().entry_type() {
            EntryType::Directory | EntryType::XGlobalHeader => continue,
            EntryType::Regular if path.components().all(is_normal_component) => {}
            _ => return Err(not_a_regular_file(&path)),
        }
        remaining_bytes = deduct_size(remaining_bytes, entry.size())?;
        let mut content = Vec::new();
        entry.read_to_end(&mut content).map_err(failed)?;
        files.push((path, Cow::Owned(content)));
    }
    Ok(files)
}

fn is_normal_component(part: Component<'_>) -> bool {
    matches!(part, Component::Normal(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(folder: &Path) {
        let project = folder.join("ours/project");
        fs::create_dir_all(&project).unwrap();
        let about = "description = 'd'\ncost = 'c'\ntime = 't'\n";
        fs::write(folder.join("ours/template.toml"), about).unwrap();
        fs::write(project.join("train.py"), "print(1)\n").unwrap();
        fs::write(folder.join("README.md"), "no template").unwrap();
    }

    #[test]
    fn loads_templates_from_folder_and_rejects_symlinks() {
        let folder = tempfile::tempdir().unwrap();
        template(folder.path());
        let location = folder.path().display().to_string();
        let templates = read(&location, folder.path()).unwrap();
        assert_eq!(templates.len(), 1);
        assert_eq!(templates[0].name, "ours");
        std::os::unix::fs::symlink("/etc/passwd", folder.path().join("ours/project/data")).unwrap();
        assert!(read(&location, folder.path()).is_err());
    }

    #[test]
    fn loads_templates_from_git_commit_and_caches_them() {
        let (folder, cache) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        template(folder.path());
        let run_git = |arguments: &[&str]| {
            let mut git = Command::new("git");
            git.arg("-C")
                .arg(folder.path())
                .args(["-c", "user.name=a", "-c", "user.email=a@b"]);
            let output = git.args(arguments).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap().trim().to_owned()
        };
        run_git(&["init", "--quiet"]);
        run_git(&["add", "."]);
        run_git(&["commit", "--quiet", "--message", "one"]);
        let location = format!(
            "file://{}#{}",
            folder.path().display(),
            run_git(&["rev-parse", "HEAD"])
        );
        assert_eq!(read(&location, cache.path()).unwrap()[0].name, "ours");
        drop(folder);
        assert_eq!(read(&location, cache.path()).unwrap().len(), 1);
    }
}
