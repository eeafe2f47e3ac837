//! Places at which an agent under test dies, so that one sees whether the next makes up for it: before and after each
//! thing that it writes down, sends, or asks of the container engine.
//!
//! `PLATFORM_CRASH_AT` names one, as `after persist assignment.json#1` (the first time); `PLATFORM_CRASH_LIST` is a
//! file that gets the name of each that is come to. Built in where assertions are, and absent from a release.

/// From here to the end of its life something is done that the disk, the coordinator or the engine may see.
#[must_use]
pub struct CrashPointGuard<'a> {
    #[cfg_attr(not(debug_assertions), allow(dead_code))]
    kind: &'static str,
    #[cfg_attr(not(debug_assertions), allow(dead_code))]
    target: &'a str,
}

/// Comes to the place before it, and to the one after it when the answer is dropped.
pub fn around<'a>(kind: &'static str, target: &'a str) -> CrashPointGuard<'a> {
    #[cfg(debug_assertions)]
    watched::hit("before", kind, target);
    CrashPointGuard { kind, target }
}

#[cfg(debug_assertions)]
impl Drop for CrashPointGuard<'_> {
    fn drop(&mut self) {
        watched::hit("after", self.kind, self.target);
    }
}

/// What a process is told that must not die with the agent.
pub const VARIABLES: [&str; 2] = ["PLATFORM_CRASH_AT", "PLATFORM_CRASH_LIST"];

#[cfg(debug_assertions)]
mod watched {
    use super::VARIABLES;
    use std::collections::HashMap;
    use std::ffi::OsString;
    use std::fs::OpenOptions;
    use std::io::Write;
    use std::sync::{Mutex, OnceLock, PoisonError};

    /// Some things are done for as long as the agent lives: of each the first few times are places of their own.
    const MAX_HITS: u32 = 3;

    struct CrashConfig {
        at: Option<OsString>,
        list: Option<OsString>,
        hits: Mutex<HashMap<String, u32>>,
    }

    fn config() -> Option<&'static CrashConfig> {
        static CONFIG: OnceLock<Option<CrashConfig>> = OnceLock::new();
        let open = || {
            let [at, list] = VARIABLES.map(std::env::var_os);
            (at.is_some() || list.is_some()).then(|| CrashConfig {
                at,
                list,
                hits: Mutex::default(),
            })
        };
        CONFIG.get_or_init(open).as_ref()
    }

    pub(crate) fn hit(when: &str, kind: &str, target: &str) {
        let Some(config) = config() else { return };
        // Places are the same ones each time, and what lies under its content's hash is not.
        let is_hash = target.len() >= 32 && target.bytes().all(|byte| byte.is_ascii_hexdigit());
        let target = if is_hash { "what a hash names" } else { target };
        let name = format!("{when} {kind} {target}");
        let mut hits = config.hits.lock().unwrap_or_else(PoisonError::into_inner);
        let count = hits.entry(name.clone()).or_default();
        *count += 1;
        if *count > MAX_HITS {
            return;
        }
        let point = format!("{name}#{count}");
        if let Some(list) = &config.list
            && let Ok(mut list) = OpenOptions::new().create(true).append(true).open(list)
        {
            let _ = list.write_all(format!("{point}\n").as_bytes());
        }
        if config.at.as_ref().is_some_and(|at| *at == *point) {
            // As `kill -9` does it: nothing of ours runs any more.
            let _ = rustix::process::kill_process(
                rustix::process::getpid(),
                rustix::process::Signal::KILL,
            );
        }
    }
}
