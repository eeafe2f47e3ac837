//! The files of a folder that somebody brings as a model: listed without leaving it, and looked at.

use cli_output::amounts::bytes;
use cli_output::failure::{Failure, on_path};
use cli_project::detect::Seen;
use cli_project::detect::content::{self, Content};
use ignore::WalkBuilder;
use std::fs::File;
use std::path::{Path, PathBuf};

/// A version names each of its files in one record of the journal, which has 4 MiB.
const MOST_FILES: usize = 10_000;
/// What tools leave beside a model.
const SKIPPED: [&str; 5] = [
    ".git",
    ".cache",
    "__pycache__",
    ".ipynb_checkpoints",
    ".DS_Store",
];

/// One file to register.
#[derive(Debug)]
pub struct Found {
    /// Where its bytes are.
    pub place: PathBuf,
    /// Its path within the model, and what it holds.
    pub seen: Seen,
}

/// Lists a folder, or a single file, and looks at what each file holds.
pub fn look(folder: &Path) -> Result<Vec<Found>, Failure> {
    let root = folder.canonicalize().map_err(on_path("open", folder))?;
    if root.is_file() {
        let name = root.file_name().map(PathBuf::from).unwrap_or_default();
        return Ok(vec![found(&root, &name)?]);
    }
    let mut files = Vec::new();
    let is_kept = |entry: &ignore::DirEntry| {
        let name = entry.file_name().to_str();
        entry.depth() == 0 || !name.is_some_and(|name| SKIPPED.contains(&name))
    };
    // Weights are what a .gitignore leaves out, and here they are what matters.
    let mut walker = WalkBuilder::new(&root);
    walker.standard_filters(false).follow_links(true);
    for entry in walker.filter_entry(is_kept).build() {
        let entry =
            entry.map_err(|error| Failure::error(format!("cannot read the folder: {error}")))?;
        let path = entry.path().strip_prefix(&root).unwrap_or(entry.path());
        if entry.path_is_symlink() {
            stays_within(&root, entry.path(), path)?;
        }
        let is =
            |kind: fn(&std::fs::FileType) -> bool| entry.file_type().as_ref().is_some_and(kind);
        if is(std::fs::FileType::is_dir) {
            continue;
        }
        if !is(std::fs::FileType::is_file) {
            return Err(
                Failure::usage(format!("{path:?} is neither a file nor a folder"))
                    .hint("take it out of the folder"),
            );
        }
        files.push(found(entry.path(), path)?);
        if files.len() > MOST_FILES {
            return Err(Failure::usage(format!(
                "{} holds more than {MOST_FILES} files",
                folder.display()
            ))
            .allowed(format!("{MOST_FILES} files"))
            .hint("name the folder of the model alone, without the data that it was trained on"));
        }
    }
    files.sort_by(|a, b| a.seen.path.cmp(&b.seen.path));
    Ok(files)
}

/// Refuses a link out of the folder: what it points to may be anything on this machine.
fn stays_within(root: &Path, link: &Path, path: &Path) -> Result<(), Failure> {
    let target = link.canonicalize().map_err(on_path("follow", link))?;
    if target.starts_with(root) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{path:?} is a link that leaves the folder, to {}",
        target.display()
    ))
    .hint("copy the folder with what its links point to: cp -rL FOLDER COPY"))
}

fn found(place: &Path, path: &Path) -> Result<Found, Failure> {
    let refused = |why: String| Failure::usage(why).hint("rename it");
    let text = path
        .to_str()
        .ok_or_else(|| refused(format!("the name {path:?} is not UTF-8")))?;
    platform_spec::check_path(text).map_err(refused)?;
    let mut file = File::open(place).map_err(on_path("read", place))?;
    let size_bytes = file.metadata().map_err(on_path("read", place))?.len();
    if size_bytes > platform_spec::LARGEST_BLOB_BYTES {
        return Err(
            Failure::usage(format!("{path:?} has {}", bytes(size_bytes)))
                .allowed(format!(
                    "files of up to {}",
                    bytes(platform_spec::LARGEST_BLOB_BYTES)
                ))
                .hint("save the model in several files: frameworks call them shards"),
        );
    }
    let content: Content = content::recognise(&mut file, text).map_err(on_path("read", place))?;
    let seen = Seen {
        path: text.to_owned(),
        size_bytes,
        content,
    };
    Ok(Found {
        place: place.to_owned(),
        seen,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    fn paths(folder: &Path) -> Vec<String> {
        let files = look(folder).expect("it is listed");
        files.into_iter().map(|file| file.seen.path).collect()
    }

    #[test]
    fn weights_that_git_ignores_are_taken_and_what_tools_leave_is_not() {
        let folder = tempfile::tempdir().unwrap();
        for path in [
            "model/model.bin",
            "README.md",
            ".git/objects/ab",
            "a/__pycache__/x.pyc",
        ] {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        fs::write(folder.path().join(".gitignore"), "*.bin").unwrap();
        assert_eq!(
            paths(folder.path()),
            [".gitignore", "README.md", "model/model.bin"]
        );
        assert_eq!(paths(&folder.path().join("model/model.bin")), ["model.bin"]);
    }

    #[test]
    fn a_link_within_the_folder_is_followed_and_one_out_of_it_refused() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("secret"), "x").unwrap();
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("step-500.pt"), "x").unwrap();
        symlink("step-500.pt", folder.path().join("model.pt")).unwrap();
        assert_eq!(paths(folder.path()), ["model.pt", "step-500.pt"]);
        for target in [outside.path().join("secret"), outside.path().to_owned()] {
            let link = folder.path().join("leaves");
            symlink(target, &link).unwrap();
            let refused = look(folder.path()).expect_err("it leaves");
            assert!(
                refused
                    .body
                    .message
                    .contains("\"leaves\" is a link that leaves")
            );
            fs::remove_file(link).unwrap();
        }
    }

    #[test]
    fn a_name_with_an_escape_is_refused_and_shown_harmlessly() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a\u{1b}[2Jb.pt"), "x").unwrap();
        let refused = look(folder.path()).expect_err("it has an escape");
        assert!(!refused.to_string().contains('\u{1b}'), "{refused:?}");
        assert!(
            refused.to_string().contains("control character"),
            "{refused}"
        );
    }
}
