//! Takes, deletes and restores snapshots.

use std::time::Duration;

use futures_util::future::try_join_all;
use meta_client::MetaService;
use namespace::{
    Flushed, GROUP_VOLUMES_MAX, LeaseAction, LeaseRequest, LeaseResponse, SNAPSHOTS_MAX, SnapshotChange,
    SnapshotId, SnapshotInfo,
};
use types::{ByteSize, Errno, Feature, SessionId};
use volume_api::{ErrorCode, Refusal};

use super::catalog::Entry;
use super::held::{self, Measurements};
use super::{AUTOMATIC, Done, check_name, refused, run, text, unavailable};

/// How long, and how often, a rollback waits for the last mount's session to be reclaimed.
const RECLAIM_WAIT: Duration = Duration::from_millis(50);
const RECLAIM_WAITS: u32 = 100;

/// Fails unless a user may give a snapshot this name.
pub(crate) fn check_chosen_name(name: &str) -> Done<()> {
    check_name("snapshot", name)?;
    let why = format!(
        "invalid snapshot name {name:?}; names that start with {AUTOMATIC} are reserved for scheduled snapshots"
    );
    if name.starts_with(AUTOMATIC) { Err(Refusal::new(ErrorCode::Invalid, why)) } else { Ok(()) }
}

/// Takes a snapshot of each volume at the same instant, after their mounts have flushed. Succeeds if all have it already.
pub(crate) async fn take(
    service: &dyn MetaService,
    name: &str,
    volumes: &[Entry],
    measurements: Option<&Measurements>,
) -> Done<()> {
    let invalid = |why: String| Err(Refusal::new(ErrorCode::Invalid, why));
    if !(1..=GROUP_VOLUMES_MAX).contains(&volumes.len()) {
        return invalid(format!("a snapshot needs 1 to {GROUP_VOLUMES_MAX} volumes, not {}", volumes.len()));
    }
    let is_repeated =
        |(at, entry): &(usize, &Entry)| volumes[..*at].iter().any(|other| other.volume.id == entry.volume.id);
    if let Some((_, twice)) = volumes.iter().enumerate().find(is_repeated) {
        return invalid(format!("volume {} is given twice", twice.name()));
    }
    let partition = |entry: &Entry| service.partition_of(entry.volume.id);
    if let Some(other) = volumes.iter().find(|entry| partition(entry) != partition(&volumes[0])) {
        let why = format!(
            "cannot snapshot volumes {} and {} at the same instant: they are in different metadata partitions; snapshot \
             them one by one, or copy one to a volume in the partition of the other",
            volumes[0].name(),
            other.name()
        );
        return Err(Refusal::new(ErrorCode::InUse, why));
    }
    let existing: Vec<String> =
        volumes.iter().filter(|entry| entry.snapshot_named(name).is_ok()).map(Entry::name).collect();
    let exists = |on: &str| {
        Refusal::new(
            ErrorCode::Exists,
            format!("a snapshot {name} already exists on {on}; choose another name"),
        )
    };
    let mut times = volumes.iter().filter_map(|entry| Some(entry.snapshot_named(name).ok()?.time));
    match times.next() {
        // Snapshots that were taken one by one are not a group.
        Some(first) if existing.len() == volumes.len() && times.all(|time| time == first) => return Ok(()),
        Some(_) => return Err(exists(&existing.join(", "))),
        None => {}
    }
    require_level(service).await?;
    for entry in volumes {
        check_room(service, entry, measurements).await?;
    }
    let flushed = try_join_all(volumes.iter().map(|entry| flush(service, entry))).await?;
    let volumes = volumes.iter().map(|entry| entry.volume.id).zip(flushed).collect();
    match run(service, SnapshotChange::Create { name: name.into(), volumes }).await? {
        Ok(_) => Ok(()),
        Err(Errno::EEXIST) => Err(exists("some of the volumes")),
        Err(Errno::EBUSY) => Err(Refusal::new(
            ErrorCode::Later,
            "cannot take a snapshot during a rollback, a restore or a transfer from another site; wait until it has finished",
        )),
        Err(Errno::EMEDIUMTYPE) => {
            Err(Refusal::new(ErrorCode::Invalid, "this snapshot name is reserved for replication"))
        }
        Err(errno) => Err(refused("take a snapshot", errno)),
    }
}

/// Whether the feature level allows snapshots and the trash.
pub(crate) async fn has_level(service: &dyn MetaService) -> Done<bool> {
    let level = service.read(namespace::row_of_level()).await.map_err(unavailable)?;
    Ok(namespace::shows_feature(&level, Feature::Snapshots))
}

/// Mounts answer flush requests only from feature level 1 on. On one machine, any snapshot command raises the level.
async fn require_level(service: &dyn MetaService) -> Done<()> {
    if has_level(service).await? {
        return Ok(());
    }
    let nothing = SnapshotChange::Delete(SnapshotId { volume: types::VolumeId(0), number: 0 });
    run(service, nothing).await?.map(drop).map_err(|errno| refused("take a snapshot", errno))
}

async fn check_room(
    service: &dyn MetaService,
    entry: &Entry,
    measurements: Option<&Measurements>,
) -> Done<()> {
    entry.check_in_use()?;
    let name = entry.name();
    if entry.snapshots().count() >= SNAPSHOTS_MAX {
        let why = format!("volume {name} has {SNAPSHOTS_MAX} snapshots, which is the limit; delete some");
        return Err(Refusal::new(ErrorCode::Full, why));
    }
    let Some(limit) = entry.catalog.retention.held_limit else { return Ok(()) };
    let held = held::under_limit(service, measurements, entry, limit).await?;
    let why = format!(
        "the snapshots of volume {name} hold {}, more than its snapshot limit of {}; delete some, or raise the limit",
        ByteSize(held),
        ByteSize(limit)
    );
    if held > limit { Err(Refusal::new(ErrorCode::Full, why)) } else { Ok(()) }
}

/// Has the mounts of a volume flush. Returns whether all did.
pub(crate) async fn flush(service: &dyn MetaService, entry: &Entry) -> Done<bool> {
    let (volume, name) = (entry.volume.id, entry.name());
    let request =
        LeaseRequest { volume, session: SessionId(0), generation: 0, action: LeaseAction::FlushMounts };
    match service.lease(request).await.map_err(unavailable)? {
        LeaseResponse::Flushed(Flushed::All) => Ok(true),
        LeaseResponse::Flushed(Flushed::Late) => Err(Refusal::new(
            ErrorCode::Later,
            format!(
                "a mount of volume {name} could not store its buffered writes in time; check `holdfast status`, and try again"
            ),
        )),
        _ => {
            tracing::warn!(
                volume = name,
                "a mount did not respond or could not store data; the snapshot lacks the writes that it has not synced"
            );
            Ok(false)
        }
    }
}

/// Succeeds if the snapshot does not exist.
pub(crate) async fn delete(service: &dyn MetaService, id: SnapshotId) -> Done<()> {
    match run(service, SnapshotChange::Delete(id)).await? {
        Ok(_) | Err(Errno::EOPNOTSUPP) => Ok(()),
        Err(Errno::EBUSY) => {
            Err(Refusal::new(ErrorCode::Later, "a rollback needs this snapshot; wait until it has finished"))
        }
        Err(Errno::EPERM | Errno::EMEDIUMTYPE) => Err(Refusal::new(
            ErrorCode::InUse,
            "replication needs this snapshot, and deletes it after the next round",
        )),
        Err(Errno::ETXTBSY) => Err(Refusal::new(
            ErrorCode::InUse,
            "a backup plan needs this snapshot, and deletes it after its next backup; `holdfast backup plan reset` frees it now",
        )),
        Err(errno) => Err(refused("delete the snapshot", errno)),
    }
}

/// Saves the present as the snapshot `saved_as`, and begins to restore `to`.
pub(crate) async fn roll_back(
    service: &dyn MetaService,
    entry: &Entry,
    to: &SnapshotInfo,
    saved_as: &str,
) -> Done<()> {
    entry.check_in_use()?;
    check_chosen_name(saved_as)?;
    let (name, id) = (entry.name(), SnapshotId { volume: entry.volume.id, number: to.number });
    let what = format!("roll volume {name} back to {}", text(&to.name));
    let refusal = |kind, why: &str| Err(Refusal::new(kind, format!("cannot {what}{why}")));
    for _ in 0..RECLAIM_WAITS {
        return match run(service, SnapshotChange::Rollback { to: id, saved_as: saved_as.into() }).await? {
            Ok(_) => Ok(()),
            Err(Errno::EAGAIN) => {
                tokio::time::sleep(RECLAIM_WAIT).await;
                continue;
            }
            Err(Errno::EBUSY) if entry.catalog.is_rolling_back => {
                refusal(ErrorCode::Later, ": another rollback is under way")
            }
            Err(Errno::EBUSY) => refusal(
                ErrorCode::InUse,
                " while it is mounted; unmount it first, or clone the snapshot instead",
            ),
            Err(Errno::EPERM) => {
                refusal(ErrorCode::InUse, ": it is a replication secondary; clone the snapshot instead")
            }
            Err(Errno::EMEDIUMTYPE) => refusal(
                ErrorCode::InUse,
                ": it is replicated both ways; clone the snapshot and copy files from it",
            ),
            Err(Errno::EROFS) => refusal(ErrorCode::Invalid, ": it is read-only"),
            Err(Errno::ENOSPC) => refusal(
                ErrorCode::Full,
                &format!(": the files need {}; resize the volume first", ByteSize(to.used)),
            ),
            Err(Errno::EMLINK) => refusal(
                ErrorCode::Full,
                ": there is no room for a snapshot of its present state; delete a snapshot",
            ),
            Err(errno) => Err(refused(&what, errno)),
        };
    }
    refusal(ErrorCode::Later, " yet: its last mount is still being cleaned up; try again")
}
