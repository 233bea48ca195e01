//! The entry of a mount in the status document.

use namespace::VolumeInfo;
use status::MountReport;
use volumes::quotas;

use crate::mounted::Mounted;
use crate::mounts::Mounts;

/// Describes one mount. `volume` is `None` if the metadata service did not answer; it is not asked again then.
pub async fn mount_report(mounts: &Mounts, one: &Mounted, volume: Option<&VolumeInfo>) -> MountReport {
    let figures = one.mount.figures();
    let (attribute_bytes, quotas, owner_quotas, to_reclaim_bytes) = match volume {
        Some(volume) => (
            one.attribute_bytes(mounts.service()).await.unwrap_or(0),
            quotas::of_directories(mounts.service(), one.volume).await.unwrap_or_default(),
            quotas::of_owners(mounts.service(), volume).await.unwrap_or_default(),
            // A cluster refuses this query from a client, and logs each refusal.
            if mounts.is_in_cluster() { 0 } else { one.dead_bytes(mounts.service()).await.unwrap_or(0) },
        ),
        None => Default::default(),
    };
    MountReport {
        volume: one.name.clone(),
        dir: one.mount.dir().to_path_buf(),
        limit_bytes: volume.map_or(0, |volume| volume.limit),
        used_bytes: volume.map_or(0, |volume| volume.used),
        inodes: volume.map_or(0, |volume| volume.inodes),
        limit_inodes: volume.map_or(0, VolumeInfo::inode_limit),
        attribute_bytes,
        limit_attribute_bytes: volume.map_or(0, VolumeInfo::attribute_limit),
        quotas,
        owner_quotas,
        dirty_bytes: figures.files.dirty_bytes,
        intents: figures.files.intents,
        intent_bytes: figures.files.intent_bytes,
        pending_commands: figures.pending,
        locks: figures.locks,
        lock_waits: figures.lock_waits,
        file_cache_files: figures.file_cache.files,
        file_cache_bytes: figures.file_cache.bytes,
        file_cache_opens: figures.file_cache.opens,
        map_misses: figures.files.map_misses,
        read_ahead_bytes: figures.files.read_ahead.fetched_bytes,
        read_ahead_unused_bytes: figures.files.read_ahead.unused_bytes,
        nodes: figures.files.nodes,
        flush_failures: figures.files.flush_failures,
        lost: figures.files.lost,
        compaction_walks: figures.files.compaction.walks,
        compacted_windows: figures.files.compaction.windows,
        compacted_bytes: figures.files.compaction.bytes,
        compaction_lost: figures.files.compaction.lost,
        compaction_failed: figures.files.compaction.failed,
        to_reclaim_bytes,
        read_bytes: figures.read_bytes(),
        written_bytes: figures.written_bytes(),
        operations: figures.answered(),
        oldest_request_seconds: figures.oldest_request.as_secs(),
        resumes: figures.resumes,
        session_lost: one.mount.is_over(),
    }
}
