//! A model of the lease protocol, checked state by state.
//!
//! Two mounts use one file through the real [`leases::Holdings`], and a service guards it with the real [`leases::Table`]. The
//! network delays, reorders, duplicates and loses messages, the leader changes, and time passes between any two steps, so a mount
//! may be paused for longer than its leases last. A mount
//! may also die, or keep polling while it cannot flush. [`Protocol`] is the model for stateright. Its tests explore every state of
//! small scopes, and show that each planted bug breaks a property.
//!
//! An atomic step is the handling of one message, or the application of one command. A lost request is sent again, which is the
//! same as a delay. The file is the set of the writes that it contains.
//! Left out: names, the kernel, engine failover, the recorded scopes of leases, and clocks that run at different rates. The
//! simulator covers all but the last.
//!
//! | module | has |
//! |---|---|
//! | `model`, `state` | the transitions, and the properties that must hold; a state, with the messages on their way |
//! | `scope` | what is explored: the calls of each mount, and the number of each fault |
//! | `mount` | a mount's calls, its poll, and the return of its leases |
//! | `service` | the leader's handling of requests, and the rows |

mod model;
mod mount;
mod scope;
mod service;
mod state;

pub use model::{Action, Protocol};
pub use scope::{Faults, Op, Scope};
pub use state::State;

#[cfg(test)]
mod tests;
