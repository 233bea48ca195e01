//! What a process reports about itself to the metadata leader.

use std::sync::LazyLock;
use std::time::Duration;

use extent_cache::ExtentCache;
use identity::Credentials;
use remote::Uplink;
use status::members::MemberStats;

use crate::activity::{Activity, ActivityMeter};

/// The time between two reports.
pub const INTERVAL: Duration = Duration::from_secs(2);

static KERNEL: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
});

/// The figures of this process, without mounts.
pub fn of_process(credentials: Option<&Credentials>) -> MemberStats {
    MemberStats {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        kernel: KERNEL.clone(),
        io_uring_error: device::io_uring_error(),
        time_ms: admin_api::now() * 1_000,
        certificate: credentials.map(crate::certificate::describe),
        sizing: Some(crate::sizing::describe()),
        unreachable_storage_addresses: remote::unreachable_storage_addresses(),
        filesystem_problems: crate::filesystems::problems(),
        ..MemberStats::default()
    }
}

/// Reports the figures of a process without mounts. Never returns.
pub async fn keep_reporting(uplink: &Uplink, credentials: &Credentials) {
    keep_reporting_with(uplink, credentials, None).await;
}

/// The same for one that may have a cache.
pub async fn keep_reporting_with(uplink: &Uplink, credentials: &Credentials, cache: Option<&ExtentCache>) {
    let mut meter = ActivityMeter::default();
    loop {
        uplink.report(meter.measure(Activity::gather(cache, []), of_process(Some(credentials))));
        tokio::time::sleep(INTERVAL).await;
    }
}
