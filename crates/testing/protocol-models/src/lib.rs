//! Models of Holdfast's protocols. Their tests explore every state of small scopes with stateright.
//!
//! | module | has |
//! |---|---|
//! | [`failover`] | how a new engine takes over a mount from a dead one |
//! | [`lease`] | the lease protocol, on its real state machines |

pub mod failover;
pub mod lease;
