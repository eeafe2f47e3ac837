//! State of this copy of the library: its location, its current script, and the events delivered so far.

use crate::script::{Event, Script};
use std::ffi::{CStr, c_void};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// Inode, mtime (seconds, nanoseconds) and size of the script file, used to detect changes.
type FileVersion = (u64, i64, i64, u64);

#[derive(Debug, Default)]
struct ScriptCache {
    version: Option<FileVersion>,
    script: Arc<Script>,
    delivered: usize,
}

static CACHE: Mutex<Option<ScriptCache>> = Mutex::new(None);

/// Returns the folder that this library was loaded from.
pub(crate) fn folder() -> &'static Path {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| {
        // SAFETY: the address belongs to this library, and all zeros is a valid `Dl_info`.
        let name = unsafe {
            let mut info: libc::Dl_info = std::mem::zeroed();
            if libc::dladdr(folder as *const c_void, &raw mut info) == 0 {
                return PathBuf::new();
            }
            CStr::from_ptr(info.dli_fname)
        };
        let library = Path::new(std::ffi::OsStr::from_bytes(name.to_bytes()));
        library.parent().unwrap_or(Path::new("")).to_owned()
    })
}

fn with_cache<T>(action: impl FnOnce(&mut ScriptCache) -> T) -> T {
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    let cache = cache.get_or_insert_default();
    let path = folder().join(crate::SCRIPT);
    let metadata = fs::metadata(&path).ok();
    let version = metadata.map(|metadata| {
        (
            metadata.ino(),
            metadata.mtime(),
            metadata.mtime_nsec(),
            metadata.size(),
        )
    });
    if version != cache.version {
        let text = fs::read(&path).unwrap_or_default();
        match serde_json::from_slice::<Script>(&text) {
            Ok(script) => {
                // Restart delivery unless the new event list begins with the events already delivered.
                let previous = cache.script.events.iter().take(cache.delivered);
                if !previous.eq(script.events.iter().take(cache.delivered)) {
                    cache.delivered = 0;
                }
                cache.script = Arc::new(script);
            }
            // The file is still being written, so use the previous script.
            Err(error) if error.is_eof() => return action(cache),
            // Abort so that a test with a misspelled field cannot pass by accident.
            Err(error) => {
                eprintln!("{}: {error}", path.display());
                std::process::abort();
            }
        }
        cache.version = version;
    }
    action(cache)
}

pub(crate) fn script() -> Arc<Script> {
    with_cache(|cache| Arc::clone(&cache.script))
}

pub(crate) fn next_event() -> Option<Event> {
    with_cache(|cache| {
        let event = cache.script.events.get(cache.delivered)?.clone();
        cache.delivered += 1;
        Some(event)
    })
}
