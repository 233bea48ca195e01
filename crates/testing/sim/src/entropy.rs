//! Makes the order of hash tables, and all else that std draws at random, depend on a seed.
//!
//! Each thread takes the keys of its first hash table from `getrandom`, and derives the later ones from them. The standard library
//! links that function weakly so that a program can replace it, and this module does.

use std::cell::RefCell;

use random::Random;

thread_local! {
    /// What stands in for the kernel's generator on this thread.
    static SEEDED: RefCell<Option<Random>> = const { RefCell::new(None) };
}

/// Runs `work` on a new thread whose random numbers depend only on `seed`.
pub fn with_seed<T: Send>(seed: u64, work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            SEEDED.set(Some(Random::new(seed)));
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// getrandom(2).
///
/// # Safety
/// `buffer` must be valid for writing `len` bytes.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, flags: libc::c_uint) -> isize {
    SEEDED.with_borrow_mut(|seeded| match seeded {
        Some(random) => {
            // SAFETY: each offset is below `len`.
            (0..len).for_each(|at| unsafe { buffer.add(at).write(random.draw() as u8) });
            len.cast_signed()
        }
        // SAFETY: the system call has the same contract as this function.
        None => unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) as isize },
    })
}
