//! Test writes for the time in which a replica is created or receives all rows.
//!
//! It writes no log then, so nothing would show a hang. Its own writes cannot be timed instead, because they may rightly take minutes.
//! The probe overwrites one block of an unnamed file, which costs as much as a write to a log.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};

use super::Disk;

const INTERVAL: Duration = Duration::from_secs(1);

/// The thread and its file are kept for this many intervals without work, so that they last through the parts of a transfer.
const IDLE_MAX: u32 = 10;

/// The disk is probed while one of these exists.
pub(crate) struct Probing {
    _counted: Arc<()>,
}

impl Disk {
    /// Probes the disk until the result is dropped. Work that ends within a second may cause no write.
    pub(crate) fn probing(self: &Arc<Disk>) -> Probing {
        let mut probed = self.probed.lock();
        if probed.is_none() {
            let disk = Arc::downgrade(self);
            let thread = std::thread::Builder::new().name("metadata-probe".into()).spawn(move || run(&disk));
            // Without a thread the work goes on unwatched, and the next call tries again.
            *probed = thread.is_ok().then(Arc::default);
        }
        Probing { _counted: probed.clone().unwrap_or_default() }
    }

    /// Only the wait counts. The replica's own writes report errors.
    fn probe(&self, file: &mut Option<File>) {
        let began = self.opened.elapsed();
        self.meter.lock().begin(began);
        #[cfg(test)]
        self.fault.block();
        if file.is_none() {
            // A new server has only the parent directory.
            *file = Path::new(&self.path).ancestors().take(2).find_map(unnamed_file);
        }
        if let Some(file) = file {
            let _ = file.write_all_at(&[0; 4096], 0).and_then(|()| file.sync_data());
        }
        self.meter.lock().forget(began);
    }
}

fn unnamed_file(directory: &Path) -> Option<File> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR).ok().map(File::from)
}

fn run(disk: &Weak<Disk>) {
    let (mut file, mut idle) = (None, 0);
    loop {
        std::thread::sleep(INTERVAL);
        let Some(disk) = disk.upgrade() else { return };
        let mut probed = disk.probed.lock();
        idle = if probed.as_ref().is_some_and(|count| Arc::strong_count(count) > 1) { 0 } else { idle + 1 };
        if idle >= IDLE_MAX {
            *probed = None;
            return;
        }
        drop(probed);
        if idle == 0 {
            disk.probe(&mut file);
        }
    }
}
