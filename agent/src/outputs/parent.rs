//! Collects files written to paths like `../outputs`. Without a container, these end up in the attempt folder.

use agent_host::beneath;
use agent_runtime::attempt::Attempt;
use cap_std::fs::Dir;
use std::io;
use std::path::{Path, PathBuf};

/// Subfolder of the working directory that receives the files which the script wrote to `..`.
const FOLDER: &str = "_parent";
/// The agent's own files in an attempt folder, optionally suffixed `.new` or `.part`. A name missing here shows up as
/// an artifact in the end-to-end tests.
const AGENT_FILES: &str = "assignment.json constrained.txt constraints.txt container-end container.json \
    declared.txt environment exit.json fenced lists \
    log log.cuts log.first log.kept log.last log.noted log.stored mps notice options.txt pip.log platform python ready \
    retired reuse.log serve spool started.json stop.json tmp told-to-end warned work";

/// Moves the script's files from the parent folder into `work`. Returns the paths it could not move. Idempotent.
pub(super) fn move_into(work: &Dir, attempt: &Attempt) -> io::Result<Vec<PathBuf>> {
    let mut unmoved = Vec::new();
    let Some(parent) = beneath::root(&attempt.folder)? else {
        return Ok(unmoved);
    };
    for entry in parent.entries()? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        let stem = text.trim_end_matches(".new").trim_end_matches(".part");
        if AGENT_FILES.split(' ').any(|own| own == stem) {
            continue;
        }
        let target = Path::new(FOLDER).join(&name);
        if work.exists(&target)
            || work
                .create_dir_all(FOLDER)
                .and_then(|()| parent.rename(&name, work, target))
                .is_err()
        {
            unmoved.push(Path::new("..").join(name));
        }
    }
    Ok(unmoved)
}
