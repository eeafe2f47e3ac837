//! This copy of the library: where it lies, what its script says now, and which events were delivered.

use crate::script::{Event, Script};
use std::ffi::{CStr, c_void};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// Tells one version of the script from the next; a new one is a new file.
type Stamp = (u64, i64, i64, u64);

#[derive(Debug, Default)]
struct Loaded {
    stamp: Option<Stamp>,
    script: Arc<Script>,
    delivered: usize,
}

static LOADED: Mutex<Option<Loaded>> = Mutex::new(None);

/// The folder in which this copy lies.
pub(crate) fn folder() -> &'static Path {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| {
        // SAFETY: the address is one of this library, and all of the structure may be zero.
        let name = unsafe {
            let mut found: libc::Dl_info = std::mem::zeroed();
            if libc::dladdr(folder as *const c_void, &raw mut found) == 0 {
                return PathBuf::new();
            }
            CStr::from_ptr(found.dli_fname)
        };
        let library = Path::new(std::ffi::OsStr::from_bytes(name.to_bytes()));
        library.parent().unwrap_or(Path::new("")).to_owned()
    })
}

fn with<T>(ask: impl FnOnce(&mut Loaded) -> T) -> T {
    let mut loaded = LOADED.lock().unwrap_or_else(PoisonError::into_inner);
    let loaded = loaded.get_or_insert_default();
    let path = folder().join(crate::SCRIPT);
    let about = fs::metadata(&path).ok();
    let stamp = about.map(|about| (about.ino(), about.mtime(), about.mtime_nsec(), about.size()));
    if stamp != loaded.stamp {
        let text = fs::read(&path).unwrap_or_default();
        match serde_json::from_slice::<Script>(&text) {
            Ok(script) => {
                // A list that goes on was delivered so far; another one begins anew.
                let was = loaded.script.events.iter().take(loaded.delivered);
                if !was.eq(script.events.iter().take(loaded.delivered)) {
                    loaded.delivered = 0;
                }
                loaded.script = Arc::new(script);
            }
            // Somebody is writing it, and it is whole a moment later.
            Err(error) if error.is_eof() => return ask(loaded),
            // A test that misspells a reading must not pass by its absence.
            Err(error) => {
                eprintln!("{}: {error}", path.display());
                std::process::abort();
            }
        }
        loaded.stamp = stamp;
    }
    ask(loaded)
}

/// What the script says now.
pub(crate) fn script() -> Arc<Script> {
    with(|loaded| Arc::clone(&loaded.script))
}

/// The next event that was not delivered yet.
pub(crate) fn next_event() -> Option<Event> {
    with(|loaded| {
        let event = loaded.script.events.get(loaded.delivered)?.clone();
        loaded.delivered += 1;
        Some(event)
    })
}
