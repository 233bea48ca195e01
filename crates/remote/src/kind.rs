//! The message kinds of the RPC protocol, by number. A number is never reused.

/// To the metadata service: an encoded command or query.
pub(crate) const METADATA: u16 = 1;
/// The heartbeat of an agent, with its disks.
pub(crate) const HERE: u16 = 2;
/// Long poll for the cluster map: placement groups and disks.
pub(crate) const MAP: u16 = 3;
/// A client reports disks that failed a put.
pub(crate) const LOST: u16 = 4;
/// A client reports a bad copy, after another copy served the read.
pub(crate) const BAD_COPY: u16 = 5;
/// An operator's order about volumes.
pub(crate) const ORDER: u16 = 6;
/// An operator's request for the status report.
pub(crate) const REPORT: u16 = 7;

/// Between replicas of the metadata service: an encoded Raft message.
pub(crate) const REPLICA: u16 = 8;
/// An operator removes replicas from the metadata's group.
pub(crate) const LEAVE: u16 = 9;
/// The name of a client's node, by its number.
pub(crate) const NODE_NAME: u16 = 10;

/// To an agent: the calls of a fragment store.
pub(crate) const PUT: u16 = 32;
/// See [`PUT`].
pub(crate) const REPLACE: u16 = 33;
/// See [`PUT`].
pub(crate) const FENCE: u16 = 34;
/// See [`PUT`].
pub(crate) const READ: u16 = 35;
/// See [`PUT`].
pub(crate) const CHECK: u16 = 36;
/// See [`PUT`].
pub(crate) const HAVE: u16 = 37;
/// See [`PUT`].
pub(crate) const LIST: u16 = 38;
/// See [`PUT`].
pub(crate) const DELETE: u16 = 39;
/// See [`PUT`]. The agent reads the data from another agent.
pub(crate) const FETCH: u16 = 40;

/// See [`PUT`].
pub(crate) const GROW: u16 = 48;

/// An answer with an encoded error; other answers have the kind of their request.
pub(crate) const FAILED: u16 = 0xffff;
