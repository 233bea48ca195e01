//! Metrics of the users and groups that have a quota.

use prometheus_client::registry::Unit;
use status::MountReport;
use status::quota::OwnerReport;

use super::{Gauges, Labels};

pub(super) fn register(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    let mut gauge = |name: &str, help: &str, unit, value: fn(&OwnerReport) -> Option<u64>| {
        let quotas =
            mounts.iter().flat_map(|mount| mount.owner_quotas.iter().map(move |quota| (mount, quota)));
        let samples: Vec<_> =
            quotas.filter_map(|(mount, quota)| Some((labels(mount, quota), value(quota)?))).collect();
        gauges.each_labelled(name, help, unit, &samples, Clone::clone);
    };
    gauge("owner_quota_used", "Bytes used by a user or group with a quota", Some(Unit::Bytes), |q| {
        Some(q.bytes.used)
    });
    gauge("owner_quota_limit", "Hard byte limit of the user or group", Some(Unit::Bytes), |q| q.bytes.limit);
    gauge("owner_quota_soft_limit", "Soft byte limit of the user or group", Some(Unit::Bytes), |q| {
        q.bytes.soft_limit
    });
    gauge("owner_quota_inodes", "Inodes used by a user or group with a quota", None, |q| Some(q.inodes.used));
    gauge("owner_quota_inodes_limit", "Hard inode limit of the user or group", None, |q| q.inodes.limit);
    gauge("owner_quota_inodes_soft_limit", "Soft inode limit of the user or group", None, |q| {
        q.inodes.soft_limit
    });
    gauge(
        "owner_quota_grace_end_timestamp",
        "When the grace period ends, while a soft limit is exceeded",
        Some(Unit::Seconds),
        OwnerReport::grace_ends,
    );
}

fn labels(mount: &MountReport, quota: &OwnerReport) -> Labels {
    vec![
        ("id".into(), quota.owner.id.to_string()),
        ("kind".into(), quota.owner.kind.to_string()),
        ("volume".into(), mount.volume.clone()),
    ]
}
