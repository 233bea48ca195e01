//! The metadata leader's part of replication: which sites it trusts, what is replicated to them, and how that is going.
//!
//! Requests that change a role run here, so a failover needs neither the link nor a replicator.
//!
//! | module | has |
//! |---|---|
//! | `registry` | the replicated records, and the requests that change them |
//! | `validate` | the rules for names, addresses and settings |
//! | `protocol` | what the leader and the replicator tell each other |
//! | `live` | the active replicator, its last report, and the requests that wait for it |
//! | `report` | the status of a replication |

mod live;
pub mod protocol;
mod registry;
mod report;
mod validate;

use one_way::{Error, ErrorKind};
pub use registry::Registry;

fn refused(why: impl ToString) -> Error {
    Error::new(ErrorKind::Refused, why)
}

fn unavailable(why: impl ToString) -> Error {
    Error::new(ErrorKind::Unavailable, why)
}
