//! Makes everything random in a run depend on its seed alone.
//!
//! Owns: the random bytes of a run's thread; and the system clock on that thread, which shows what `wall_clock` says.
//!
//! - The standard library (order of hash maps), tokio (fairness of `select!`) and `rand` all get random bytes from the
//!   operating system. This module overrides libc's `getrandom`: the linker prefers a program's own
//!   function of the same name.
//! - The wall clock is replaced in the same way. The monotonic clock is tokio's, which the simulation advances.
//! - All other threads get the system's values.

use std::{
    cell::Cell,
    ffi::{c_int, c_uint, c_void},
    fs::File,
    io::Read,
};

use rustix::time::{ClockId, clock_gettime as real_clock};

use crate::wall_clock;

thread_local! {
    /// State of the generator. `None` on a thread without a run.
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Starts a run on this thread. The thread must be new: earlier random numbers would have an effect.
pub(crate) fn begin(seed: u64) {
    STATE.set(Some(seed));
    wall_clock::begin();
}

/// `SplitMix64`, a generator with a period of 2^64.
fn next(state: u64) -> (u64, u64) {
    let state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (state, mixed ^ (mixed >> 31))
}

fn fill(bytes: &mut [u8]) -> bool {
    let Some(mut state) = STATE.get() else {
        return File::open("/dev/urandom").and_then(|mut system| system.read_exact(bytes)).is_ok();
    };
    for chunk in bytes.chunks_mut(8) {
        let number;
        (state, number) = next(state);
        chunk.copy_from_slice(&number.to_le_bytes()[..chunk.len()]);
    }
    STATE.set(Some(state));
    true
}

/// getrandom(2).
#[expect(unsafe_code, reason = "it has the name and the signature of the libc function, which it overrides")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, _flags: c_uint) -> isize {
    if buffer.is_null() {
        return -1;
    }
    // SAFETY: the caller provides a buffer of this length, and zeroing it makes it a slice of initialized bytes.
    let bytes = unsafe {
        buffer.cast::<u8>().write_bytes(0, length);
        std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length)
    };
    if fill(bytes) { isize::try_from(length).unwrap_or(isize::MAX) } else { -1 }
}

/// `struct timespec` of 64-bit Linux.
#[repr(C)]
struct Timespec {
    seconds: i64,
    nanoseconds: i64,
}

/// `clock_gettime(2)`.
#[expect(unsafe_code, reason = "it has the name and the signature of the libc function, which it overrides")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    let reported = match clock {
        0 if STATE.get().is_some() => caller_time(),
        0 => real(ClockId::Realtime),
        1 => real(ClockId::Monotonic),
        2 => real(ClockId::ProcessCPUTime),
        3 => real(ClockId::ThreadCPUTime),
        5 => real(ClockId::RealtimeCoarse),
        6 => real(ClockId::MonotonicCoarse),
        _ => return -1,
    };
    // SAFETY: the caller provides a valid `timespec` pointer.
    unsafe { time.write(reported) };
    0
}

fn caller_time() -> Timespec {
    let now = wall_clock::caller_time();
    Timespec { seconds: i64::try_from(now.as_secs()).unwrap_or(i64::MAX), nanoseconds: i64::from(now.subsec_nanos()) }
}

fn real(clock: ClockId) -> Timespec {
    let now = real_clock(clock);
    Timespec { seconds: now.tv_sec, nanoseconds: now.tv_nsec }
}

#[cfg(test)]
mod tests {
    use std::{
        hash::{BuildHasher, RandomState},
        thread,
        time::{Duration, SystemTime, UNIX_EPOCH},
    };

    use super::*;

    fn drawn(seed: u64) -> (u64, u64, Duration) {
        let draw = move || {
            begin(seed);
            wall_clock::set_elapsed(Duration::from_secs(7));
            let wall = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
            (RandomState::new().hash_one("a key"), rand::random(), wall)
        };
        thread::spawn(draw).join().expect("no panic")
    }

    #[test]
    fn random_numbers_of_a_run_depend_on_its_seed() {
        assert_eq!(drawn(1), drawn(1));
        assert_ne!((drawn(1).0, drawn(1).1), (drawn(2).0, drawn(2).1));
        assert_eq!(drawn(1).2, Duration::from_secs(1_800_000_007));
    }

    #[test]
    fn other_threads_get_system_randomness() {
        let draw = || thread::spawn(rand::random::<u64>).join().expect("no panic");
        assert_ne!(draw(), draw());
        assert_ne!(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() / 86_400, 20_833);
    }
}
