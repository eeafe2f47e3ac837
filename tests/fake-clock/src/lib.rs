//! A wall clock that a test can set, for one process alone: preloaded (`LD_PRELOAD`), it moves what `clock_gettime(2)`
//! says of the time of day by as many seconds as stand in the file that `FAKE_CLOCK` names. Other clocks are the
//! kernel's, as they are when somebody sets a machine's.

#![allow(unsafe_code, reason = "overrides a libc function")]

use std::ffi::c_int;

/// In place of the C library's.
///
/// # Safety
///
/// `time` is valid for writing, as the C library wants it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    // SAFETY: the arguments are handed on as they came.
    let status = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
    if status == 0 && clock == libc::CLOCK_REALTIME {
        // SAFETY: the kernel has just written there.
        unsafe { (*time).tv_sec += offset_s() };
    }
    if status == 0 { 0 } else { -1 }
}

fn offset_s() -> i64 {
    let text = std::env::var_os("FAKE_CLOCK").and_then(|file| std::fs::read_to_string(file).ok());
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}
