//! Handles the volume requests that need no mount: those about volumes and their snapshots.

use std::collections::BTreeMap;
use std::path::PathBuf;

use meta_client::{Affinity, MetaService, QueryError};
use namespace::{AnswerError, Query, SnapshotId, VolumeInfo, is_volume_name};
use placement::Driver;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::modify::ModifyVolume;
use types::{ByteSize, Errno, OptionStorage, VolumeId, VolumeOptions};
use volume_api::{Answer, ErrorCode, PartitionChoice, Refusal, Request, Settings, Volume};

use crate::block;
use crate::calls::disk_rows;
use crate::create::{UpgradePending, checked_options, make_volume, volume_named};
use crate::sessions::close_left;
use crate::size::{in_blocks, set_size};
use crate::snapshots::catalog::Entry;
use crate::snapshots::clones::{self, NewClone};
use crate::snapshots::{requests, taking, trash};

/// Volumes that one answer lists.
const LISTED_MAX: u32 = 128;

/// The volumes of a metadata service, as one process sees them.
pub struct Volumes<'a> {
    /// The service.
    pub service: &'a dyn MetaService,
    /// The node of this process.
    pub node: u64,
    /// The cluster.
    pub cluster: String,
    /// Where a volume is mounted, if this process serves it.
    pub dir_of: &'a (dyn Fn(VolumeId) -> Option<PathBuf> + Send + Sync),
    /// Who knows which disks are of one node, if this process does.
    pub driver: Option<&'a Driver>,
}

impl Volumes<'_> {
    /// Handles a request. Returns `None` for requests that concern a mount.
    #[border::boxed]
    pub async fn handle(&self, request: &Request) -> Result<Option<Answer>, Refusal> {
        let service = self.service;
        Ok(Some(match request {
            Request::Cluster => Answer::Cluster { id: self.cluster.clone() },
            Request::Create { name, bytes, options, partition, .. } => {
                self.create(name, size(*bytes)?, options, affinity(partition.as_ref())).await?
            }
            Request::Grow { volume, bytes } => self.grow(VolumeId(*volume), size(*bytes)?).await?,
            Request::Volume { volume } => self.describe(VolumeId(*volume)).await?,
            Request::Volumes { after, most } => {
                self.list(VolumeId(*after), (*most).clamp(1, LISTED_MAX)).await?
            }
            Request::Delete { volume } => self.delete(VolumeId(*volume)).await?,
            Request::Undelete { volume, name } => {
                trash::undelete(service, &Entry::by_id(service, VolumeId(*volume)).await?, name).await?;
                self.describe(VolumeId(*volume)).await?
            }
            Request::Clone { source, snapshot, name, bytes, options, .. } => {
                let source = Entry::by_id(service, VolumeId(*source)).await?;
                // Any other clone has at most the redundancy of its source.
                if source.volume.options.locality() == types::VolumeLocality::Strict {
                    self.check_nodes(options).await?;
                }
                let new = NewClone {
                    name,
                    snapshot: *snapshot,
                    bytes: Some(size(*bytes)?),
                    options: options.clone(),
                };
                self.describe(clones::create(service, &source, new).await?).await?
            }
            Request::ModifyVolume { volume, changes } => self.modify(VolumeId(*volume), changes).await?,
            Request::Modify { volume, settings } => {
                self.modify(VolumeId(*volume), &settings.changes()).await?
            }
            Request::SetPolicy { volume, options } => {
                self.modify(VolumeId(*volume), options).await.map(|_| Answer::Done)?
            }
            Request::TakeSnapshot { name, volumes } => requests::take(service, name, volumes).await?,
            Request::DeleteSnapshot { volume, number } => {
                taking::delete(service, SnapshotId { volume: VolumeId(*volume), number: *number }).await?;
                Answer::Done
            }
            Request::Snapshots { volume, name, after, most } => {
                requests::list(service, *volume, name.as_deref(), *after, *most).await?
            }
            Request::Rollback { volume, number, saved_as } => {
                requests::roll_back(service, VolumeId(*volume), *number, saved_as).await?
            }
            _ => return Ok(None),
        }))
    }

    /// The next `most` volumes that are not deleted, in the order of their IDs.
    async fn list(&self, mut after: VolumeId, most: u32) -> Result<Answer, Refusal> {
        let mut volumes = Vec::new();
        loop {
            let query = Query::VolumesAfter { after, max: LISTED_MAX };
            let page = self.service.read_volumes(query).await.map_err(failed)?;
            volumes.extend(page.iter().filter(|volume| !volume.is_deleted()).map(|volume| self.tell(volume)));
            volumes.truncate(most as usize);
            match page.last() {
                Some(last) if page.len() == LISTED_MAX as usize && volumes.len() < most as usize => {
                    after = last.id
                }
                _ => return Ok(Answer::Volumes { volumes }),
            }
        }
    }

    async fn create(
        &self,
        name: &str,
        bytes: u64,
        options: &VolumeOptions,
        affinity: Affinity,
    ) -> Result<Answer, Refusal> {
        if options.is_read_only {
            return Err(Refusal::new(
                ErrorCode::Invalid,
                "only a clone can be read-only; a new volume would stay empty",
            ));
        }
        if !is_volume_name(name.as_bytes()) {
            return Err(Refusal::new(ErrorCode::Invalid, format!("{name:?} is not a valid volume name")));
        }
        let options = &checked_options(options.clone())?;
        block::check_size(options, Some(bytes))?;
        self.check_node_size(name, bytes, options).await?;
        self.check_nodes(options).await?;
        let volume = make_volume(self.service, name, bytes, options.clone(), affinity).await;
        let volume = volume.map_err(|error| match error.is::<UpgradePending>() {
            true => Refusal::new(ErrorCode::Later, error),
            false => error.downcast().unwrap_or_else(failed),
        })?;
        let there = self.find(volume).await?;
        block::check_same_mode(name, &there.options, options)?;
        if there.limit != bytes {
            let (has, wanted) = (ByteSize(there.limit), ByteSize(bytes));
            let why = format!("volume {name} already exists with size {has}, not the requested {wanted}");
            return Err(Refusal::new(ErrorCode::Exists, why));
        }
        let (has, wanted) =
            (there.options.consistency.unwrap_or_default(), options.consistency.unwrap_or_default());
        if has != wanted {
            let why =
                format!("volume {name} already exists with consistency {has}, not the requested {wanted}");
            return Err(Refusal::new(ErrorCode::Exists, why));
        }
        if options.is_encrypted() && !there.options.is_encrypted() {
            return Err(Refusal::new(
                ErrorCode::Invalid,
                format!("volume {name} already exists, and is not encrypted; choose another name"),
            ));
        }
        Ok(Answer::Volume(self.tell(&there)))
    }

    /// Refuses more copies or shards than there are nodes.
    async fn check_nodes(&self, options: &VolumeOptions) -> Result<(), Refusal> {
        let room = self.room_for_copies().await.map_err(failed)?;
        if let Some(redundancy) =
            options.redundancies().flatten().find(|redundancy| redundancy.width() > room)
        {
            let (width, what) = (redundancy.width(), if redundancy.is_coded() { "shards" } else { "copies" });
            let why = format!(
                "{width} {what} need {width} nodes with disks, but the cluster has {room}; add nodes or request fewer {what}"
            );
            return Err(Refusal::new(ErrorCode::Full, why));
        }
        Ok(())
    }

    /// Refuses a new strict volume that is larger than its node, so that Kubernetes tries another node.
    async fn check_node_size(&self, name: &str, bytes: u64, options: &VolumeOptions) -> Result<(), Refusal> {
        let capacity = self.driver.and_then(|driver| driver.strict_capacity(options));
        let Some(capacity) = capacity.filter(|capacity| *capacity < bytes && !options.tier.offloads()) else {
            return Ok(());
        };
        if volume_named(self.service, name).await.map_err(failed)?.is_some() {
            return Ok(());
        }
        let (node, wanted, capacity) =
            (options.node().unwrap_or_default(), ByteSize(bytes), ByteSize(capacity));
        let why = format!(
            "node {node} has no room for {wanted}: its disks hold {capacity} in all; choose another node or a smaller size"
        );
        Err(Refusal::new(ErrorCode::Full, why))
    }

    /// How many copies can lie apart from each other.
    async fn room_for_copies(&self) -> anyhow::Result<usize> {
        match self.driver {
            Some(driver) => Ok(driver.nodes().await?),
            // At most one on each disk.
            None => Ok(disk_rows(self.service).await?.iter().filter(|row| !row.retired).count()),
        }
    }

    async fn modify(&self, volume: VolumeId, texts: &BTreeMap<String, String>) -> Result<Answer, Refusal> {
        let changes = volume_api::validate_changes(texts)?;
        let entry = Entry::by_id(self.service, volume).await?;
        entry.check_in_use()?;
        let options = changes.stored_in(OptionStorage::Volume);
        if !options.is_empty() {
            let why = "without the operator, change a policy with `holdfast policy set`";
            let driver = self.driver.ok_or_else(|| Refusal::new(ErrorCode::Invalid, why))?;
            let request = AdminRequest::ModifyVolume(ModifyVolume::new(&entry.name(), options));
            let answer = driver.admin(AdminCall { by: "the CSI driver".into(), request }).await;
            if let AdminAnswer::Refused { why, temporary, .. } = answer {
                return Err(Refusal::new(if temporary { ErrorCode::Later } else { ErrorCode::Invalid }, why));
            }
        }
        trash::modify(self.service, &entry, &Settings::among(&changes)).await?;
        self.describe(volume).await
    }

    async fn grow(&self, volume: VolumeId, bytes: u64) -> Result<Answer, Refusal> {
        let there = self.find(volume).await?;
        if bytes < there.limit {
            let why = format!("cannot shrink a volume: its current size is {}", ByteSize(there.limit));
            return Err(Refusal::new(ErrorCode::Invalid, why));
        }
        block::check_size(&there.options, Some(bytes))?;
        set_size(self.service, volume, bytes).await.map_err(failed)?;
        self.describe(volume).await
    }

    async fn describe(&self, volume: VolumeId) -> Result<Answer, Refusal> {
        Ok(Answer::Volume(self.tell(&self.find(volume).await?)))
    }

    async fn delete(&self, volume: VolumeId) -> Result<Answer, Refusal> {
        // It is not served here: what is open was left so by a dead engine.
        close_left(self.service, volume, self.node, &[]).await.map_err(failed)?;
        // Deleting a volume that does not exist succeeds.
        if let Some(entry) = Entry::get(self.service, volume).await? {
            trash::delete(self.service, &entry, false).await?;
        }
        Ok(Answer::Done)
    }

    /// A volume that is there.
    pub async fn find(&self, volume: VolumeId) -> Result<VolumeInfo, Refusal> {
        match self.service.read_volume(Query::Volume { volume }).await {
            Ok(volume) if !volume.is_deleted() => Ok(volume),
            Ok(_) | Err(QueryError::Answer(AnswerError::Failed { errno: Errno::ENOENT, .. })) => {
                Err(Refusal::new(ErrorCode::NotFound, format!("volume with ID {volume} does not exist")))
            }
            Err(error) => Err(failed(error)),
        }
    }

    fn tell(&self, volume: &VolumeInfo) -> Volume {
        Volume {
            id: volume.id.0,
            name: String::from_utf8_lossy(&volume.name).into_owned(),
            bytes: volume.limit,
            used: volume.reported_used(),
            free: volume.limit.saturating_sub(volume.used),
            inodes: volume.inodes,
            inodes_max: Some(volume.inode_limit()),
            dir: (self.dir_of)(volume.id),
            is_fenced: false,
            takes_fuseblk: false,
            is_block: volume.options.is_block(),
            consistency: volume.options.get(VolumeOptions::CONSISTENCY),
            node: volume
                .options
                .node()
                .filter(|_| volume.options.locality() == types::VolumeLocality::Strict)
                .map(str::to_owned),
            health: volume_api::VolumeHealth::Unknown,
        }
    }
}

fn affinity(choice: Option<&PartitionChoice>) -> Affinity {
    match choice {
        Some(PartitionChoice::Beside(volume)) => Affinity::Beside(VolumeId(*volume)),
        Some(PartitionChoice::Key(key)) => Affinity::Key(key.clone()),
        Some(PartitionChoice::Spread) | None => Affinity::Any,
    }
}

/// In whole blocks.
fn size(bytes: u64) -> Result<u64, Refusal> {
    in_blocks(bytes).map_err(|error| Refusal::new(ErrorCode::Invalid, error))
}

/// The refusal for a valid request that failed.
pub fn failed(error: impl Into<anyhow::Error>) -> Refusal {
    Refusal::new(ErrorCode::Failed, format!("{:#}", error.into()))
}
