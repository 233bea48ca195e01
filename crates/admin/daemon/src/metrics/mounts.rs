//! The gauges of this process's mounts: their volumes, their write-back, their locks and their directory quotas.

use std::collections::BTreeMap;

use prometheus_client::registry::Unit;
use status::{MountReport, QuotaReport};

use super::{Gauges, Labels, owner_quotas};

pub(super) fn register(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    usage(gauges, mounts);
    client(gauges, mounts);
    locks(gauges, mounts);
    failures(gauges, mounts);
    directory_quotas(gauges, mounts);
    owner_quotas::register(gauges, mounts);
    garbage(gauges, mounts);
}

fn usage(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    gauges.each("volume_limit", "Size limit of the volume", Some(Unit::Bytes), "volume", mounts, |m| {
        (m.volume.clone(), m.limit_bytes)
    });
    gauges.each("volume_used", "File data stored in the volume", Some(Unit::Bytes), "volume", mounts, |m| {
        (m.volume.clone(), m.used_bytes)
    });
    gauges.each("volume_inodes", "Inodes in the volume", None, "volume", mounts, |m| {
        (m.volume.clone(), m.inodes)
    });
    gauges.each("volume_inodes_limit", "Inode limit of the volume", None, "volume", mounts, |m| {
        (m.volume.clone(), m.limit_inodes)
    });
    let help = "Extended attributes, symlink targets and hard links in the volume";
    gauges.each("volume_attribute", help, Some(Unit::Bytes), "volume", mounts, |m| {
        (m.volume.clone(), m.attribute_bytes)
    });
    let help = "Limit on the attribute bytes of the volume";
    gauges.each("volume_attribute_limit", help, Some(Unit::Bytes), "volume", mounts, |m| {
        (m.volume.clone(), m.limit_attribute_bytes)
    });
}

fn client(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    gauges.each(
        "client_dirty",
        "Written bytes not yet flushed to disk",
        Some(Unit::Bytes),
        "volume",
        mounts,
        |m| (m.volume.clone(), m.dirty_bytes),
    );
    gauges.each(
        "client_pending",
        "Metadata changes applied locally but not yet sent",
        None,
        "volume",
        mounts,
        |m| (m.volume.clone(), m.pending_commands),
    );
    let help = "Synced bytes that are in the intent log and not in extents yet";
    gauges.each("client_intent", help, Some(Unit::Bytes), "volume", mounts, |m| {
        (m.volume.clone(), m.intent_bytes)
    });
    gauges.each("client_nodes", "Inodes cached by the client", None, "volume", mounts, |m| {
        (m.volume.clone(), m.nodes)
    });
    let help = "Size of the volume's files in the node's file cache";
    gauges.each("client_file_cache", help, Some(Unit::Bytes), "volume", mounts, |m| {
        (m.volume.clone(), m.file_cache_bytes)
    });
    let mut cached = BTreeMap::<&str, u64>::new();
    for mount in mounts {
        *cached.entry(&mount.volume).or_default() += mount.memory_cache_bytes;
    }
    let (help, cached) = ("Size of the memory cache of a shared mount", Vec::from_iter(cached));
    gauges.each("client_memory_cache", help, Some(Unit::Bytes), "volume", &cached, |(volume, bytes)| {
        (volume.to_string(), *bytes)
    });
}

fn locks(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    // Metrics are summed over all mounts of a volume.
    let mut locks = BTreeMap::<&str, (u64, u64)>::new();
    for mount in mounts {
        let sums = locks.entry(&mount.volume).or_default();
        *sums = (sums.0 + mount.locks, sums.1 + mount.lock_waits);
    }
    let locks: Vec<_> = locks.into_iter().collect();
    let help = "Lock owners on a shared volume, counted once per file";
    gauges.each("client_locks", help, None, "volume", &locks, |(volume, (held, _))| {
        (volume.to_string(), *held)
    });
    gauges.each("client_lock_waits", "Requests waiting for a lock", None, "volume", &locks, |lock| {
        (lock.0.to_string(), lock.1.1)
    });
}

fn failures(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    gauges.each(
        "client_flush_failures",
        "Same as holdfast_client_failed_flushes_total",
        None,
        "volume",
        mounts,
        |m| (m.volume.clone(), m.flush_failures),
    );
    gauges.each(
        "client_files_lost",
        "Same as holdfast_client_lost_files_total",
        None,
        "volume",
        mounts,
        |m| (m.volume.clone(), m.lost),
    );
}

/// The label `dir` is the inode number. Anyone may scrape, so a path would reveal the names in private directories.
fn directory_quotas(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    let quotas: Vec<(Labels, &QuotaReport)> = mounts
        .iter()
        .flat_map(|mount| mount.quotas.iter().map(|quota| (&mount.volume, quota)))
        .map(|(volume, quota)| {
            (vec![("dir".into(), quota.ino.to_string()), ("volume".into(), volume.clone())], quota)
        })
        .collect();
    let mut quota = |name: &str, help: &str, unit, value: fn(&QuotaReport) -> Option<u64>| {
        let known: Vec<_> =
            quotas.iter().filter_map(|(labels, quota)| Some((labels.clone(), value(quota)?))).collect();
        gauges.each_labelled(name, help, unit, &known, Clone::clone);
    };
    quota("quota_used", "Bytes used under a directory with a quota", Some(Unit::Bytes), |q| {
        Some(q.used_bytes)
    });
    quota("quota_inodes", "Inodes used under a directory with a quota", None, |q| Some(q.inodes));
    quota("quota_limit", "Byte limit of the quota", Some(Unit::Bytes), |q| q.limit_bytes);
    quota("quota_inodes_limit", "Inode limit of the quota", None, |q| q.limit_inodes);
}

fn garbage(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    gauges.each(
        "compaction",
        "Same as holdfast_client_compacted_bytes_total",
        Some(Unit::Bytes),
        "volume",
        mounts,
        |m| (m.volume.clone(), m.compacted_bytes),
    );
    gauges.each(
        "reclaim_waiting",
        "Unreferenced bytes waiting to be freed",
        Some(Unit::Bytes),
        "volume",
        mounts,
        |m| (m.volume.clone(), m.to_reclaim_bytes),
    );
}
