//! Creates and flattens clones.

use std::time::Duration;

use meta_client::MetaService;
use namespace::replication::ReplicationQuery;
use namespace::{CLONE_DEPTH_MAX, Reply, SnapshotChange, SnapshotId};
use types::{ByteSize, Errno, VolumeId, VolumeLocality, VolumeOptions};
use volume_api::{ErrorCode, Refusal};

use super::catalog::Entry;
use super::{Done, check_name, refused, run, taking, unavailable, unexpected};
use crate::block;
use crate::create::{checked_options, unplaceable};

/// The snapshots from which the present content of a volume is cloned have names that start with this.
pub(super) const TEMPORARY: &str = "auto-clone-";

/// Such a snapshot is deleted as soon as the clone exists. One that is this old was left by a crash.
pub(super) const TEMPORARY_MAX: Duration = Duration::from_secs(600);

/// What a clone is to be.
pub(crate) struct NewClone<'a> {
    pub(crate) name: &'a str,
    /// The number of a snapshot, or `None` for the present content.
    pub(crate) snapshot: Option<u64>,
    /// `None` for the size of the source.
    pub(crate) bytes: Option<u64>,
    /// Without a number of copies it gets that of the source.
    pub(crate) options: VolumeOptions,
}

/// Creates a clone of `source`. Succeeds if it exists.
pub(crate) async fn create(service: &dyn MetaService, source: &Entry, new: NewClone<'_>) -> Done<VolumeId> {
    let (name, of) = (new.name, source.name());
    check_name("volume", name)?;
    if new.options.is_block() != source.volume.options.is_block() {
        let (has, wanted) = (source.volume.options.mode(), new.options.mode());
        let why = format!(
            "{of} is a {has} volume, so its clone cannot be a {wanted} volume; ask for the same mode, or copy the data to a new \
             volume"
        );
        return Err(Refusal::new(ErrorCode::Invalid, why));
    }
    block::check_size(&new.options, new.bytes.or(Some(source.volume.limit)))?;
    match Entry::named(service, name).await {
        Ok(existing) => {
            let is_source = |id: SnapshotId| {
                id.volume == source.volume.id && new.snapshot.is_none_or(|number| number == id.number)
            };
            let is_same = existing.catalog.source.is_some_and(is_source)
                && existing.volume.options.is_read_only == new.options.is_read_only;
            return if is_same { Ok(existing.volume.id) } else { Err(exists(name)) };
        }
        Err(refusal) if refusal.kind == ErrorCode::NotFound => {}
        Err(refusal) => return Err(refusal),
    }
    // The redundancy of a strict source cannot be raised first, so a job adds the copies to the data that its clone shares.
    let is_strict = source.volume.options.locality() == VolumeLocality::Strict;
    if let Some((wanted, has)) = new
        .options
        .redundancy
        .zip(source.volume.options.redundancy)
        .filter(|(wanted, has)| wanted.tolerated() > has.tolerated() && !is_strict)
    {
        let why = format!(
            "a clone shares the data of {of}, which has {has}, so it cannot have {wanted}; ask for at most \
             {has}, or raise the redundancy of {of} first"
        );
        return Err(Refusal::new(ErrorCode::Invalid, why));
    }
    if new.options.is_encrypted() && !source.volume.options.is_encrypted() {
        let why = format!(
            "a clone shares the data of {of}, which is not encrypted; copy the files to a new volume instead"
        );
        return Err(Refusal::new(ErrorCode::Invalid, why));
    }
    let VolumeOptions { redundancy, encryption, .. } = source.volume.options;
    // A mirrored clone would upload data that somebody has decided to keep out of the bucket.
    let is_local_chosen =
        new.options.is_local_chosen || (!new.options.has_tier() && source.volume.options.is_local_chosen);
    let options = VolumeOptions {
        redundancy: new.options.redundancy.or(redundancy),
        encryption,
        is_local_chosen,
        ..new.options
    };
    let options = checked_options(on_node_of(source, options)?)?;
    if let Some(number) = new.snapshot {
        let limit = checked_size(source.snapshot_numbered(number)?.size, new.bytes)?;
        return from_snapshot(service, SnapshotId { volume: source.volume.id, number }, name, limit, options)
            .await;
    }
    checked_size(source.volume.limit, new.bytes)?;
    let mut tried = None;
    while let Some(id) =
        last_complete(service, source.volume.id).await?.filter(|id| tried.replace(*id) != Some(*id))
    {
        let cloned = async {
            let size = Entry::by_id(service, id.volume).await?.snapshot_numbered(id.number)?.size;
            from_snapshot(service, id, name, checked_size(size, new.bytes)?, options.clone()).await
        };
        match cloned.await {
            // A round has just replaced the snapshot.
            Err(refusal) if refusal.kind == ErrorCode::NotFound => {}
            cloned => return cloned,
        }
    }
    let temporary = format!(
        "{TEMPORARY}{:016x}",
        getrandom::u64().map_err(|error| Refusal::new(ErrorCode::Failed, error))?
    );
    taking::take(service, &temporary, std::slice::from_ref(source), None).await?;
    let source = Entry::by_id(service, source.volume.id).await?;
    let snapshot = source.snapshot_named(&temporary)?;
    let id = SnapshotId { volume: source.volume.id, number: snapshot.number };
    let cloned =
        async { from_snapshot(service, id, name, checked_size(snapshot.size, new.bytes)?, options).await }
            .await;
    taking::delete(service, id).await.and(cloned)
}

/// Gives a clone with one copy the node of its source, because the data that they share stays there. A strict clone must have it.
fn on_node_of(source: &Entry, mut options: VolumeOptions) -> Done<VolumeOptions> {
    let (of, theirs) = (source.name(), &source.volume.options);
    let has_one_copy = options.redundancy.is_some_and(|redundancy| redundancy.width() == 1);
    if let Some(node) = theirs.home().filter(|_| has_one_copy && options.node().is_none()) {
        options.set(VolumeOptions::NODE, node).map_err(|error| Refusal::new(ErrorCode::Invalid, error))?;
    }
    if options.locality() != VolumeLocality::Strict {
        return Ok(options);
    }
    let why = match theirs.node().filter(|_| theirs.locality() == VolumeLocality::Strict) {
        Some(node) if options.node().is_none_or(|wanted| wanted == node) => return Ok(options),
        Some(node) => format!("a strict clone shares the data of {of}, so it must be on node {node} too"),
        None => format!("a strict clone needs a strict source, but the data of {of} may be on any node"),
    };
    Err(Refusal::new(ErrorCode::Invalid, format!("{why}; copy the files to a new volume instead")))
}

/// The last complete snapshot of a replication secondary.
async fn last_complete(service: &dyn MetaService, volume: VolumeId) -> Done<Option<SnapshotId>> {
    let answer = service.read(ReplicationQuery::LastComplete(volume).into()).await.map_err(unavailable)?;
    answer.into_last_complete().map_err(unexpected)
}

fn exists(name: &str) -> Refusal {
    Refusal::new(
        ErrorCode::Exists,
        format!("volume {name} already exists and is not such a clone; choose another name"),
    )
}

fn checked_size(source: u64, wanted: Option<u64>) -> Done<u64> {
    let size = wanted.unwrap_or(source);
    let why = format!(
        "a clone cannot be smaller than its source: ask for at least {}, not {}",
        ByteSize(source),
        ByteSize(size)
    );
    if size >= source { Ok(size) } else { Err(Refusal::new(ErrorCode::Invalid, why)) }
}

async fn from_snapshot(
    service: &dyn MetaService,
    source: SnapshotId,
    name: &str,
    limit: u64,
    options: VolumeOptions,
) -> Done<VolumeId> {
    match run(service, SnapshotChange::Clone { source, name: name.into(), limit, options: options.clone() })
        .await?
    {
        Ok(Reply::Volume(id)) => Ok(id),
        Ok(Reply::Unplaceable(why)) => Err(unplaceable(why, &options)),
        Ok(other) => Err(unexpected(other.unexpected("a request to clone a volume"))),
        Err(Errno::EEXIST) => Err(exists(name)),
        Err(Errno::EXDEV) => Err(Refusal::new(
            ErrorCode::Later,
            "a clone is in the metadata partition of its source, and outside partition 0 the bucket needs feature level 2; \
             complete the upgrade first",
        )),
        Err(Errno::ENODEV) => Err(Refusal::new(ErrorCode::Invalid, types::Tier::NO_BUCKET)),
        Err(Errno::EAGAIN) => Err(Refusal::new(
            ErrorCode::Later,
            format!(
                "the source is the last of {CLONE_DEPTH_MAX} nested clones; try again when it has been flattened"
            ),
        )),
        Err(errno) => Err(refused("create the clone", errno)),
    }
}

/// Begins to make a clone independent of its source. Does nothing to other volumes.
pub(crate) async fn flatten(service: &dyn MetaService, entry: &Entry) -> Done<()> {
    if entry.catalog.depth == 0 {
        return Ok(());
    }
    run(service, SnapshotChange::Flatten(entry.volume.id))
        .await?
        .map(drop)
        .map_err(|errno| refused("flatten the clone", errno))
}
