//! Process settings that std does not provide: signals, exec, scheduling, write throttling, core dumps, resource limits.
//!
//! A process that serves a mount needs these. It must not block on itself, wait for a CPU, or keep a file on its own
//! mount open.

mod core_dumps;
mod dirty_throttling;
mod exec;
mod limits;
mod open_files;
mod signals;
mod simulated_work;
mod time_slice;

pub use core_dumps::forbid_core_dumps;
pub use dirty_throttling::exempt_from_dirty_throttling;
pub use exec::{close_files_on_exec, exec};
pub use limits::Limits;
pub use open_files::raise_open_files_limit;
pub use signals::{block_signals, unblock_signals};
pub use simulated_work::{set_simulated_work, simulate_work};
pub use time_slice::ask_for_short_time_slices;
