//! Places at which an agent under test dies, so that one sees whether the next makes up for it: before and after each
//! thing that it writes down, sends, or asks of the container engine.
//!
//! `PLATFORM_CRASH_AT` names one, as `after persist assignment.json#1` (the first time); `PLATFORM_CRASH_LIST` is a
//! file that gets the name of each that is come to. Built in where assertions are, and absent from a release.

/// From here to the end of its life something is done that the disk, the coordinator or the engine may see.
#[must_use]
pub struct Around<'a> {
    #[cfg_attr(not(debug_assertions), allow(dead_code))]
    kind: &'static str,
    #[cfg_attr(not(debug_assertions), allow(dead_code))]
    what: &'a str,
}

/// Comes to the place before it, and to the one after it when the answer is dropped.
pub fn around<'a>(kind: &'static str, what: &'a str) -> Around<'a> {
    #[cfg(debug_assertions)]
    watched::reach("before", kind, what);
    Around { kind, what }
}

#[cfg(debug_assertions)]
impl Drop for Around<'_> {
    fn drop(&mut self) {
        watched::reach("after", self.kind, self.what);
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
    const TIMES: u32 = 3;

    struct Watched {
        at: Option<OsString>,
        list: Option<OsString>,
        times: Mutex<HashMap<String, u32>>,
    }

    fn watched() -> Option<&'static Watched> {
        static WATCHED: OnceLock<Option<Watched>> = OnceLock::new();
        let open = || {
            let [at, list] = VARIABLES.map(std::env::var_os);
            (at.is_some() || list.is_some()).then(|| Watched {
                at,
                list,
                times: Mutex::default(),
            })
        };
        WATCHED.get_or_init(open).as_ref()
    }

    pub(crate) fn reach(when: &str, kind: &str, what: &str) {
        let Some(watched) = watched() else { return };
        // Places are the same ones each time, and what lies under its content's hash is not.
        let is_hash = what.len() >= 32 && what.bytes().all(|byte| byte.is_ascii_hexdigit());
        let what = if is_hash { "what a hash names" } else { what };
        let name = format!("{when} {kind} {what}");
        let mut times = watched.times.lock().unwrap_or_else(PoisonError::into_inner);
        let time = times.entry(name.clone()).or_default();
        *time += 1;
        if *time > TIMES {
            return;
        }
        let place = format!("{name}#{time}");
        if let Some(list) = &watched.list
            && let Ok(mut list) = OpenOptions::new().create(true).append(true).open(list)
        {
            let _ = list.write_all(format!("{place}\n").as_bytes());
        }
        if watched.at.as_ref().is_some_and(|at| *at == *place) {
            // As `kill -9` does it: nothing of ours runs any more.
            let _ = rustix::process::kill_process(
                rustix::process::getpid(),
                rustix::process::Signal::KILL,
            );
        }
    }
}
