//! Read-only access to the disks of a data directory whose process is stopped.

use std::sync::Arc;

use anyhow::Context;
use clock::{Clock, SystemClock};
use daemon::data_dir::{DataDir, DiskRecord};
use daemon::tuning::Tuning;
use store::ClusterId;

use crate::{NodeAgent, OpenError};

/// Opens the `wanted` disks read-only. With redundancy, a disk whose error `may_lack` accepts is skipped and reported
/// to `away`.
pub async fn open_disks(
    dir: &DataDir,
    tuning: &Tuning,
    wanted: impl Fn(&DiskRecord) -> bool,
    may_lack: fn(&OpenError) -> bool,
    mut away: impl FnMut(&DiskRecord, String),
) -> anyhow::Result<NodeAgent> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let cluster = ClusterId(*dir.identity().cluster.as_bytes());
    let options = crate::Options { cluster, read_only: true, device: tuning.device() };
    let mut agent = NodeAgent::default();
    for record in dir.identity().disks.iter().filter(|record| wanted(record)) {
        match agent.add(dir.disk_path(record), &clock, options).await {
            Ok(()) => {}
            Err(error) if dir.identity().copies > 1 && may_lack(&error) => {
                away(record, format!("{:#}", anyhow::Error::new(error)));
                continue;
            }
            Err(error) => return Err(error).context("cannot open the disks"),
        }
        if let Some(disk) = agent.disks().last() {
            record.must_be(disk.path(), disk.store().disk().0)?;
        }
    }
    Ok(agent)
}
