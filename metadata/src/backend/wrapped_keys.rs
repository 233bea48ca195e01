//! Reads and stores wrapped keys for the operator, which keeps them in a KMS.

use anyhow::bail;
use meta_client::MetaService;
use namespace::backup_plans::{PlanAnswer, PlanQuery};
use namespace::replication::{ReplicationAnswer, ReplicationQuery};
use namespace::{
    Answer, Command, Envelope, KeyChange, PlacementChange, Query, Reply, SnapshotAnswer, VolumeInfo,
};
use status::admin::AdminAnswer;
use status::keys::{WrappedKey, WrappedKeyAction, WrappedKeyRequest};
use status::problem::Code;
use types::{Errno, KmsWrapped, VolumeId};

use super::admin::Admin;

/// The most keys in one answer, and the most volumes that are read at once.
const PAGE: usize = 256;

fn described(volume: &VolumeInfo, wrapped: Vec<u8>) -> WrappedKey {
    WrappedKey {
        volume: volume.id.0,
        name: (!volume.is_deleted()).then(|| String::from_utf8_lossy(&volume.name).into_owned()),
        kms_key: volume.options.kms_key().map(str::to_owned),
        wrapped,
        is_exported: false,
    }
}

/// Whether the replicator may read the volume's wrapped key.
async fn is_exported(service: &dyn MetaService, volume: VolumeId) -> anyhow::Result<bool> {
    let replicated = service.read(ReplicationQuery::IsReadable(volume).into()).await?;
    let planned = service.read(PlanQuery::OfVolume(volume).into()).await?;
    Ok(matches!(
        replicated,
        Answer::Snapshots(SnapshotAnswer::Replication(ReplicationAnswer::IsReadable(true)))
    ) || matches!(planned, Answer::Snapshots(SnapshotAnswer::BackupPlan(PlanAnswer::All(plans))) if !plans.is_empty()))
}

async fn get(service: &dyn MetaService, id: VolumeId) -> anyhow::Result<AdminAnswer> {
    let volume = match service.read(Query::Volume { volume: id }).await? {
        Answer::Volume(volume) if volume.holds_data() && volume.options.is_encrypted() => volume,
        _ => return Ok(AdminAnswer::coded(Code::NotFound, format!("there is no encrypted volume {id}"))),
    };
    let rows = service.read(namespace::row_of_key(id)).await?.into_rows()?;
    let (wrapped, is_exported) = (namespace::wrapped_key(&rows)?, is_exported(service, id).await?);
    Ok(AdminAnswer::WrappedKeys { keys: vec![WrappedKey { is_exported, ..described(&volume, wrapped) }] })
}

impl Admin {
    /// Carries out a request. An error means that it may be repeated.
    pub(super) async fn wrapped_keys(&self, request: WrappedKeyRequest) -> anyhow::Result<AdminAnswer> {
        let (service, volume) = (self.service().await, VolumeId(request.volume));
        let change = match request.action {
            WrappedKeyAction::Get => return get(service.as_ref(), volume).await,
            WrappedKeyAction::ListAfter => return self.kms_keys_after(service.as_ref(), volume).await,
            WrappedKeyAction::Store { old, new } => KeyChange::Store { old, new },
        };
        let command = Command::Placement(PlacementChange::Keys { volume, change });
        match service.call(Envelope { slot: None, command }).await? {
            // The answer shows which key has won.
            Reply::Done | Reply::Failed(Errno::EAGAIN | Errno::ENOENT) => get(service.as_ref(), volume).await,
            Reply::Failed(Errno::EDQUOT) => Ok(AdminAnswer::coded(
                Code::TooManyKeys,
                "the volume has too many earlier keys; delete some with `holdfast key delete`",
            )),
            Reply::Failed(Errno::EINVAL) => Ok(AdminAnswer::coded(
                Code::Invalid,
                "the wrapped key is for another volume, or is too long; use a symmetric key in the KMS",
            )),
            other => bail!("cannot store the key of volume {volume}: {other:?}"),
        }
    }

    /// The keys may be outdated, which a later `Store` detects. One that cannot be read fails the listing.
    async fn kms_keys_after(
        &self,
        service: &dyn MetaService,
        mut after: VolumeId,
    ) -> anyhow::Result<AdminAnswer> {
        let mut keys = Vec::new();
        while keys.len() < PAGE {
            let page = service.read(Query::VolumesAfter { after, max: PAGE as u32 }).await?.into_volumes()?;
            let Some(last) = page.last() else { break };
            after = last.id;
            for volume in page.iter().filter(|volume| volume.holds_data() && volume.options.is_encrypted()) {
                let (wrapped, _) = self.service.wrapped_keys(volume).await?;
                if volume.options.kms_key().is_some() || KmsWrapped::is_format_of(&wrapped) {
                    keys.push(described(volume, wrapped));
                }
            }
        }
        Ok(AdminAnswer::WrappedKeys { keys })
    }
}
