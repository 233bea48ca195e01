//! Limits nodes to the volumes that they have grants for. docs/design/node-access.md has the design.
//!
//! | module | has |
//! |---|---|
//! | `ledger` | the records of the grants, and how long those last that have been withdrawn |
//! | `keeper` | on the main leader: stores the ledger, and ends withdrawn grants |
//! | `gate` | on the leader of each partition: the grants in effect, and the requests that had none |

mod gate;
mod keeper;
mod ledger;

pub(crate) use gate::{Gate, Table, Ungranted};
pub(crate) use keeper::{Keeper, LimitError};
use ledger::Volumes;
