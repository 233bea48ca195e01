//! The rights of a replicator. It talks to other sites, so it reaches only replicated volumes, and cannot change a role.
//!
//! Of a volume in a backup plan, it may read only the plan's snapshots and what it needs to decode their data. It cannot
//! open a session there, and cannot create or change a plan.
//!
//! The state machine confines the commands and queries of replications and plans to their volumes.

use meta_client::protocol::Refusal;
use namespace::backup_plans::PlanQuery;
use namespace::{Command, Envelope, Query, SnapshotChange, SnapshotQuery};
use types::VolumeId;

use super::{Caller, Refused, Right, Role};

pub(super) fn of_command(caller: &Caller, envelope: &Envelope) -> Result<Right, Refused> {
    let as_client = || super::of_command(&Caller { role: Role::Client, ..*caller }, envelope);
    match (&envelope.command, envelope.slot) {
        (Command::Snapshot(SnapshotChange::Replication(change)), None) if !change.is_administrative() => {
            Ok(Right::Granted)
        }
        (Command::Snapshot(SnapshotChange::BackupPlan(change)), None) if !change.is_administrative() => {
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
            | Command::FenceSession { .. }
            | Command::Settle { .. }
            | Command::Policy(..),
            _,
        ) => as_client(),
        _ => Err(Refused(Refusal::NotAllowed, "a replicator may not send this command".into())),
    }
}

pub(super) fn of_query(caller: &Caller, query: &Query) -> Result<Right, Refused> {
    if matches!(
        query,
        Query::Snapshots(
            SnapshotQuery::Replication(_)
                | SnapshotQuery::TwoWay(..)
                | SnapshotQuery::BackupPlan(
                    PlanQuery::State(_) | PlanQuery::Export { .. } | PlanQuery::ExportGap { .. }
                )
        )
    ) {
        return Ok(Right::Granted);
    }
    Ok(match super::of_query(&Caller { role: Role::Client, ..*caller }, query)? {
        Right::OfVolume(volume) if is_needed_for_backups(query, volume) => Right::OfExported(volume),
        Right::OfVolume(volume) => Right::OfReplicated(volume),
        right => right,
    })
}

fn is_needed_for_backups(query: &Query, volume: VolumeId) -> bool {
    // A remote client asks for a path in parts.
    matches!(query, Query::Path { .. } | Query::PathEnd { .. })
        || namespace::volume_of_extent_query(query).is_some()
        || [namespace::row_of_key(volume), namespace::row_of_path_policies(volume)].contains(query)
}
