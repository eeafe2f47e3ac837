//! An `LD_PRELOAD` library that shifts one process's wall clock. `clock_gettime(2)` adds to `CLOCK_REALTIME` the number
//! of seconds in the file named by `FAKE_CLOCK`. Other clocks are unaffected, as with a real clock step.

#![allow(unsafe_code, reason = "overrides a libc function")]

use std::ffi::c_int;

/// Overrides libc's `clock_gettime`.
///
/// # Safety
///
/// `time` must be valid for writes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    // SAFETY: the arguments are forwarded unchanged.
    let status = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
    if status == 0 && clock == libc::CLOCK_REALTIME {
        // SAFETY: the kernel has just initialised `*time`.
        unsafe { (*time).tv_sec += offset_s() };
    }
    if status == 0 { 0 } else { -1 }
}

fn offset_s() -> i64 {
    let text = std::env::var_os("FAKE_CLOCK").and_then(|file| std::fs::read_to_string(file).ok());
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}
