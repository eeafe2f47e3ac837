//! This copy of the library: where it lies, what its script says now, and which events were delivered.

use crate::script::{Event, Script};
use std::ffi::{CStr, c_void};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// Tells one version of the script from the next; a new one is a new file.
type FileVersion = (u64, i64, i64, u64);

#[derive(Debug, Default)]
struct ScriptCache {
    version: Option<FileVersion>,
    script: Arc<Script>,
    delivered: usize,
}

static CACHE: Mutex<Option<ScriptCache>> = Mutex::new(None);

/// The folder in which this copy lies.
pub(crate) fn folder() -> &'static Path {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| {
        // SAFETY: the address is one of this library, and all of the structure may be zero.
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
                // A list that goes on was delivered so far; another one begins anew.
                let previous = cache.script.events.iter().take(cache.delivered);
                if !previous.eq(script.events.iter().take(cache.delivered)) {
                    cache.delivered = 0;
                }
                cache.script = Arc::new(script);
            }
            // Somebody is writing it, and it is whole a moment later.
            Err(error) if error.is_eof() => return action(cache),
            // A test that misspells a reading must not pass by its absence.
            Err(error) => {
                eprintln!("{}: {error}", path.display());
                std::process::abort();
            }
        }
        cache.version = version;
    }
    action(cache)
}

/// What the script says now.
pub(crate) fn script() -> Arc<Script> {
    with_cache(|cache| Arc::clone(&cache.script))
}

/// The next event that was not delivered yet.
pub(crate) fn next_event() -> Option<Event> {
    with_cache(|cache| {
        let event = cache.script.events.get(cache.delivered)?.clone();
        cache.delivered += 1;
        Some(event)
    })
}
