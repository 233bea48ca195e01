//! The entry of a mount in the status document.

use namespace::VolumeInfo;
use status::MountReport;
use volumes::quotas;

use crate::mounted::Mounted;
use crate::mounts::Mounts;

/// Describes one mount. `volume` is `None` if the metadata service did not answer; it is not asked again then.
#[border::boxed]
pub async fn mount_report(mounts: &Mounts, one: &Mounted, volume: Option<&VolumeInfo>) -> MountReport {
    let stats = one.mount.stats();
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
        block: volume.is_some_and(|volume| volume.options.is_block()),
        limit_bytes: volume.map_or(0, |volume| volume.limit),
        used_bytes: volume.map_or(0, VolumeInfo::reported_used),
        inodes: volume.map_or(0, |volume| volume.inodes),
        limit_inodes: volume.map_or(0, VolumeInfo::inode_limit),
        attribute_bytes,
        limit_attribute_bytes: volume.map_or(0, VolumeInfo::attribute_limit),
        quotas,
        owner_quotas,
        dirty_bytes: stats.files.dirty_bytes,
        intents: stats.files.intents,
        intent_bytes: stats.files.intent_bytes,
        pending_commands: stats.pending,
        locks: stats.locks,
        lock_waits: stats.lock_waits,
        file_cache_files: stats.file_cache.files,
        file_cache_bytes: stats.file_cache.bytes,
        file_cache_opens: stats.file_cache.opens,
        memory_cache_bytes: stats.files.memory_cache.bytes,
        memory_cache_hits: stats.files.memory_cache.hits,
        memory_cache_misses: stats.files.memory_cache.misses,
        map_misses: stats.files.map_misses,
        read_ahead_bytes: stats.files.read_ahead.fetched_bytes,
        read_ahead_unused_bytes: stats.files.read_ahead.unused_bytes,
        nodes: stats.files.nodes,
        flush_failures: stats.files.flush_failures,
        lost: stats.files.lost,
        compaction_walks: stats.files.compaction.walks,
        compacted_windows: stats.files.compaction.windows,
        compacted_bytes: stats.files.compaction.bytes,
        compaction_lost: stats.files.compaction.lost,
        compaction_failed: stats.files.compaction.failed,
        to_reclaim_bytes,
        read_bytes: stats.read_bytes(),
        written_bytes: stats.written_bytes(),
        operations: stats.answered(),
        oldest_request_seconds: stats.oldest_request.as_secs(),
        resumes: stats.resumes,
        sync_method: stats.sync_method.name().to_owned(),
        sync_waits: stats.files.persist_waits,
        session_lost: one.mount.is_over(),
        device_failed: stats.files.device_failed,
    }
}
