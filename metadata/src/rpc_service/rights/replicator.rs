//! The rights of a replicator. It talks to other sites, so it reaches only replicated volumes, and cannot change a role.
//!
//! The state machine confines the commands and queries of replication to those volumes.

use meta_client::protocol::Refusal;
use namespace::{Command, Envelope, Query, SnapshotChange, SnapshotQuery};

use super::{Caller, Refused, Right, Role};

pub(super) fn of_command(caller: &Caller, envelope: &Envelope) -> Result<Right, Refused> {
    let as_client = || super::of_command(&Caller { role: Role::Client, ..*caller }, envelope);
    match (&envelope.command, envelope.slot) {
        (Command::Snapshot(SnapshotChange::Replication(change)), None) if !change.is_administrative() => {
            Ok(Right::Granted)
        }
        (Command::TwoWay(..) | Command::UnpinAll { .. } | Command::Replay(_), Some(slot)) => {
            Ok(Right::OfSession(slot.volume, slot.session))
        }
        (Command::OpenShared { volume, .. } | Command::JoinShared { volume, .. }, _) => {
            as_client().map(|_| Right::OfReplicated(*volume))
        }
        (
            Command::RegisterNode { .. }
            | Command::CloseSession { .. }
            | Command::Settle { .. }
            | Command::Policy(..),
            _,
        ) => as_client(),
        _ => Err(Refused(Refusal::NotAllowed, "a replicator may not send this command".into())),
    }
}

pub(super) fn of_query(caller: &Caller, query: &Query) -> Result<Right, Refused> {
    if matches!(query, Query::Snapshots(SnapshotQuery::Replication(_) | SnapshotQuery::TwoWay(..))) {
        return Ok(Right::Granted);
    }
    Ok(match super::of_query(&Caller { role: Role::Client, ..*caller }, query)? {
        Right::OfVolume(volume) => Right::OfReplicated(volume),
        right => right,
    })
}
