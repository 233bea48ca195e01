//! What each request needs, and what a viewer does not see. A request that is not listed here counts as a change.

use serde_json::Value;
use status::access::AccessRequest;
use status::admin::AdminRequest;
use status::ca::CaRequest;
use status::conflict::ConflictAction;
use status::keys::{KeyAction, KeyRequest};
use status::replication::ReplicationRequest;
use status::scrub::ScrubRequest;
use status::snapshot::SnapshotRequest;
use status::token::TokenRequest;
use status::volume::{VolumeChange, VolumeRequest};
use status::volume_backup::{Operation, PlanChange, VolumeBackupRequest};

/// What a viewer gets in place of a file name.
const HIDDEN: &str = "(hidden)";

/// The class of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// A viewer may send it.
    View,
    /// It changes nothing, but is about files, so it needs an admin.
    Files,
    /// It needs an admin and is recorded.
    Change,
}

pub(crate) fn need_of(request: &AdminRequest) -> Need {
    match request {
        AdminRequest::Jobs
        | AdminRequest::Partitions { count: None }
        | AdminRequest::Stretch { change: None }
        | AdminRequest::Heat { .. }
        | AdminRequest::Policy { .. }
        | AdminRequest::Keys(KeyRequest { action: KeyAction::List, .. })
        | AdminRequest::PathPolicies { .. }
        | AdminRequest::Access(AccessRequest::List)
        | AdminRequest::Backups(status::backup::BackupRequest::List)
        | AdminRequest::Ca(CaRequest::Status)
        | AdminRequest::Token(TokenRequest::List)
        | AdminRequest::Replication(ReplicationRequest::Status)
        | AdminRequest::Scrub(ScrubRequest::Show)
        | AdminRequest::Volume(
            VolumeRequest::List
            | VolumeRequest::ListDeleted
            | VolumeRequest::ListAvailableDeleted
            | VolumeRequest::Find { .. },
        )
        | AdminRequest::Snapshot(SnapshotRequest::List { .. }) => Need::View,
        AdminRequest::UpdateNodes { nodes } if nodes.is_empty() => Need::View,
        AdminRequest::Check { .. }
        | AdminRequest::DamagedFiles
        | AdminRequest::Snapshot(SnapshotRequest::Diff { .. }) => Need::Files,
        AdminRequest::Conflict(request) if !matches!(request.action, ConflictAction::Resolve { .. }) => {
            Need::Files
        }
        AdminRequest::VolumeBackup(request) => match request {
            VolumeBackupRequest::Status
            | VolumeBackupRequest::ShowRestore { .. }
            | VolumeBackupRequest::Plan { change: PlanChange::Show, .. }
            | VolumeBackupRequest::Run { operation: Operation::List { .. }, .. } => Need::View,
            VolumeBackupRequest::Run {
                operation: Operation::Files { .. } | Operation::Verify { .. },
                ..
            } => Need::Files,
            _ => Need::Change,
        },
        _ => Need::Change,
    }
}

/// The names of existing volumes in a request.
pub(crate) fn volumes_in(request: &mut AdminRequest) -> Vec<&mut String> {
    match request {
        AdminRequest::ModifyVolume(status::modify::ModifyVolume { volume, .. })
        | AdminRequest::SetRedundancy { volume, .. }
        | AdminRequest::SetReduction { volume, .. }
        | AdminRequest::SetTier { volume, .. }
        | AdminRequest::Heat { volume, .. }
        | AdminRequest::PathPolicies { volume }
        | AdminRequest::SetPathPolicy { volume, .. }
        | AdminRequest::Policy { volume }
        | AdminRequest::Keys(KeyRequest { volume, .. })
        | AdminRequest::Snapshot(
            SnapshotRequest::List { volume: Some(volume) }
            | SnapshotRequest::Delete { volume, .. }
            | SnapshotRequest::Diff { volume, .. }
            | SnapshotRequest::Rollback { volume, .. },
        ) => vec![volume],
        AdminRequest::Snapshot(SnapshotRequest::Create { volumes, .. }) => volumes.iter_mut().collect(),
        AdminRequest::Replication(ReplicationRequest::Create { spec, .. }) => {
            spec.volumes.iter_mut().collect()
        }
        AdminRequest::VolumeBackup(VolumeBackupRequest::PutPlan { spec, .. }) => {
            spec.volumes.iter_mut().collect()
        }
        AdminRequest::Conflict(request) => request.volume.iter_mut().collect(),
        AdminRequest::DropCache(request) => request.volume.iter_mut().collect(),
        AdminRequest::Volume(VolumeRequest::Change { name, change, .. }) => match change {
            VolumeChange::Clone { source, .. } => vec![source],
            VolumeChange::Create { .. } | VolumeChange::Undelete { .. } => Vec::new(),
            _ => vec![name],
        },
        _ => Vec::new(),
    }
}

/// Hides the file names in any document. It goes by the names of fields, so that it covers new documents too.
pub(crate) fn hide_file_names(document: &mut Value) {
    match document {
        Value::Array(entries) => entries.iter_mut().for_each(hide_file_names),
        Value::Object(fields) => {
            let is_disk = fields.contains_key("uuid");
            for (name, value) in fields {
                match (name.as_str(), value) {
                    ("file" | "dir" | "path" | "old_path" | "new_path", Value::String(text)) if !is_disk => {
                        HIDDEN.clone_into(text);
                    }
                    ("path_policies", Value::Array(policies)) => policies.fill(HIDDEN.into()),
                    // A job's history mentions paths. A path may contain spaces, so the rest of the sentence goes too.
                    ("action", Value::String(text)) => {
                        if let Some(at) = text.find('/') {
                            text.replace_range(at.., HIDDEN);
                        }
                    }
                    (_, value) => hide_file_names(value),
                }
            }
        }
        _ => {}
    }
}
