//! The watch on a slow or hung disk under the metadata.
//!
//! | module | has |
//! |---|---|
//! | `meter` | the latency of the log's writes, and the probation of a disk |
//! | `probe` | the writes that show a hang while no log is written |
//! | `group` | the comparison with the other replicas, and the transfer of leadership |
//! | `watchdog` | the thread that ends a leadership while Raft's own thread is blocked |

pub(crate) mod group;
mod meter;
mod probe;
pub(crate) mod watchdog;

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use meta_raft::{JournalLog, LogBackend, LogError};
use parking_lot::Mutex;
use status::metadata_disk::MetadataDisk;

use self::meter::Meter;

/// A leader gives way once a write has waited for this many milliseconds.
const STALLED_MS: u64 = 3_000;

/// The disk of a metadata process, which all its partitions share. Only `of` and the probe's own thread touch it.
pub(crate) struct Disk {
    path: String,
    device: Option<String>,
    node: OnceLock<String>,
    opened: Instant,
    meter: Mutex<Meter>,
    /// Set while the probe's thread runs. Each [`probe::Probing`] has a clone.
    probed: Mutex<Option<Arc<()>>>,
    #[cfg(test)]
    pub(crate) fault: crate::replica::tests::disk::Fault,
}

impl Disk {
    /// The disk that has this directory.
    pub(crate) fn of(path: &Path) -> Disk {
        Disk {
            path: std::path::absolute(path).as_deref().unwrap_or(path).display().to_string(),
            device: device_name(path),
            node: OnceLock::new(),
            opened: Instant::now(),
            meter: Mutex::default(),
            probed: Mutex::default(),
            #[cfg(test)]
            fault: Default::default(),
        }
    }

    /// Names its node in reports.
    pub(crate) fn set_node(&self, node: &str) {
        self.node.get_or_init(|| node.to_owned());
    }

    /// Its state, without a comparison with other disks.
    pub(crate) fn report(&self) -> MetadataDisk {
        let measured = self.meter.lock().report(self.opened.elapsed());
        MetadataDisk {
            node: self.node.get().cloned(),
            path: self.path.clone(),
            device: self.device.clone(),
            ..measured
        }
    }

    fn begin_probation(&self) {
        self.meter.lock().begin_probation(self.opened.elapsed());
    }

    fn note_hang(&self) {
        self.meter.lock().note_hang(self.opened.elapsed());
    }

    async fn timed<T>(&self, write: impl Future<Output = T>) -> T {
        let writing = Writing { disk: self, began: self.opened.elapsed() };
        self.meter.lock().begin(writing.began);
        #[cfg(test)]
        self.fault.strike().await;
        write.await
    }
}

/// A write that is under way. It also ends when its partition is dropped.
struct Writing<'a> {
    disk: &'a Disk,
    began: Duration,
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.disk.meter.lock().end(self.began, self.disk.opened.elapsed());
    }
}

fn device_name(path: &Path) -> Option<String> {
    let device = std::fs::metadata(path).ok()?.dev();
    let link = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    Some(std::fs::read_link(link).ok()?.file_name()?.to_str()?.to_owned())
}

/// A Raft log whose writes are measured.
pub(crate) struct TimedLog {
    pub(crate) log: JournalLog,
    pub(crate) disk: Arc<Disk>,
}

impl LogBackend for TimedLog {
    async fn append(&mut self, records: Vec<(u16, Vec<u8>)>) -> Result<u64, LogError> {
        self.disk.timed(self.log.append(records)).await
    }

    async fn free_before(&mut self, lsn: u64) -> Result<(), LogError> {
        self.log.free_before(lsn).await
    }

    async fn stamp(&mut self) -> Result<(), LogError> {
        self.disk.timed(self.log.stamp()).await
    }

    fn used(&self) -> u64 {
        self.log.used()
    }

    fn capacity(&self) -> u64 {
        self.log.capacity()
    }

    fn record_max(&self) -> usize {
        self.log.record_max()
    }
}
