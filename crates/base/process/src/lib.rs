//! Process settings that std does not provide: signals, exec, scheduling, write throttling, core dumps, resource limits.
//!
//! A process that serves a mount needs these. It must not block on itself, wait for a CPU, or keep a file on its own
//! mount open.
//!
//! | module | has |
//! |---|---|
//! | `signals`, `exec`, `core_dumps` | the signal mask; execv(2) and inherited descriptors; the ban on core dumps |
//! | `time_slice`, `dirty_throttling` | short time slices; the exemption from dirty-page throttling |
//! | `limits`, `open_files`, `page_size` | the cores and memory that the process may use; its limit of open files; the size of pages |
//! | `file_table` | a private descriptor table for a thread that may block without limit |
//! | `simulated_work` | a test setting that lets sleeping threads stand in for cores |

mod core_dumps;
mod dirty_throttling;
mod exec;
mod file_table;
mod limits;
mod open_files;
mod page_size;
mod signals;
mod simulated_work;
mod time_slice;

pub use core_dumps::forbid_core_dumps;
pub use dirty_throttling::exempt_from_dirty_throttling;
pub use exec::{close_files_on_exec, exec};
pub use file_table::leave_file_table;
pub use limits::Limits;
pub use open_files::raise_open_files_limit;
pub use page_size::page_size;
pub use signals::{block_signals, unblock_signals};
pub use simulated_work::{set_simulated_work, simulate_work};
pub use time_slice::ask_for_short_time_slices;
