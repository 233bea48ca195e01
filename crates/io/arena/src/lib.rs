//! Shared memory that buffers a mount's accepted writes and commands.
//!
//! [`Arena::accept`] copies a write once into a memfd, as a record that survives an engine crash but not a node crash.
//! The data stays visible through [`Arena::overlay`] until a commit adds it to the file ([`Arena::mapped`]). The
//! [`CommandJournal`] in the same memfd stores, as opaque bytes, the commands that an exclusive mount has run locally.
//! [`Arena::recover`] rebuilds all state from the memfd alone, no matter when the engine died.
//!
//! The memfd is accessed through system calls instead of a mapping. Running out of memory is then an error instead of a
//! SIGBUS, freeing a chunk does not interrupt other cores, and no unsafe code is needed. The cost is two system calls per
//! accepted write; a read-only mapping could serve reads of dirty data without a format change. docs/FORMATS/arena.md
//! describes the layout.
//!
//! | module | has |
//! |---|---|
//! | `arena`, `state` | accepted writes: append, read, free; the memory writes behind them |
//! | `index`, `pieces` | the live records; which record is visible at each byte of a file |
//! | `chunks`, `memory` | allocation; the memfd |
//! | `journal`, `ring` | the journal of commands (write-back log); the ring of its entries |
//! | `evidence` | idempotence after a failover: which writes were already applied |
//! | `late_errors`, `unreported` | write-back errors, kept until each open handle and each kind of sync has reported them |
//! | `inherited` | the replies that a shared mount carries from a fenced session to the next one |
//! | `recover`, `recover_journal` | recovery of writes and of commands after an engine crash |
//! | `layout`, `entry` | the formats of records and of journal entries |

mod arena;
mod chunks;
mod entry;
mod evidence;
mod index;
mod inherited;
mod journal;
mod late_errors;
mod layout;
mod memory;
mod pieces;
mod recover;
mod recover_journal;
mod ring;
mod state;
#[cfg(test)]
mod tests;
mod unreported;

pub use arena::{AcceptError, Arena, CreateError, Options, RECORD_MAX, Write};
pub use index::{Record, Summary};
pub use inherited::{INHERITED_MAX, MountSync};
pub use journal::{AppendError, BATCHES_MAX, CommandJournal, Entry, RanEntry};
pub use late_errors::LateError;
pub use layout::{LayoutError, Owner};
pub use memory::MemoryFailed;
pub use recover::{DamagedRecord, RecoverError, Recovery};
pub use recover_journal::{FoundCommandJournal, FoundEntry};
