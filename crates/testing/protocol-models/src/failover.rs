//! An exhaustively checked model of failover, in which a new engine takes over a mount from a dead one.
//!
//! The model has two applications, a FUSE connection, an arena, a metadata service with command slots, and engines that
//! may die between any two steps. [`Takeover`] is the stateright model. Its tests explore every state of small scopes,
//! and show that each [`Mistake`] violates a property. docs/design/takeover.md says what this proves, and what it
//! requires of the real engine.
//!
//! The protocol makes each request take effect exactly once:
//!
//! - An engine stores a request's effect in the arena before it replies: as a write record, a journal entry or a busy
//!   command slot.
//! - The next engine looks each resent request up there, and does not run it again if it finds it.
//! - That evidence is freed only when the request can no longer be resent.
//! - Busy slots are sent again with the same sequence number, so the service runs their commands only once.
//!
//! An atomic step of the model is one store to the arena, one message, or one system call on the FUSE device. Storing a
//! slot and sending its message are one step, after which a crash may lose the message.
//!
//! The model omits FUSE_INTERRUPT, node failures, and file data beyond a single value. It also omits messages that are
//! lost while their engine lives, because the tests of `namespace` show that repeating a slot is harmless.
//!
//! | module | has |
//! |---|---|
//! | `model`, `state` | the transitions and the properties that must hold; one state of the model |
//! | `scope` | the parameters of a run: system calls, engine deaths, planted mistakes |
//! | `engine`, `serve`, `recovery` | an engine's background work; its handling of a request; its startup after a failover |
//! | `kernel`, `arena`, `service` | the FUSE connection; shared memory; the metadata service with its command slots |
//! | `file`, `history` | the state that applications see; the linearizability check |

mod arena;
mod engine;
mod file;
mod history;
mod kernel;
mod model;
mod recovery;
mod scope;
mod serve;
mod service;
mod state;

pub use model::{Action, Takeover};
pub use scope::{Mistake, Mode, Op, Scope};
pub use state::State;

#[cfg(test)]
mod tests;
