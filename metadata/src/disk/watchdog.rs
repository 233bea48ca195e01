//! Ends a leadership from outside Raft's thread.
//!
//! That thread does short writes itself, so a hung disk blocks it. The others then elect a leader, but the callers would stay here,
//! because other threads keep their connections alive. The watchdog has a thread of its own, since tasks block too when they read rows.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use meta_raft::{LsmRows, Partition};
use tokio::sync::watch;

use super::{Disk, STALLED_MS};

const INTERVAL: Duration = Duration::from_millis(250);

/// The watchdog of one replica. Its thread exits when this is dropped.
pub(crate) struct Watchdog {
    /// True while the replica does not lead, and cannot finish the calls that it has begun.
    pub(crate) stalled: watch::Receiver<bool>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    pub(crate) fn start(partition: Partition<LsmRows>, disk: Arc<Disk>) -> io::Result<Watchdog> {
        let ((stop, stopped), (tell, stalled)) = (channel(), watch::channel(false));
        let body = move || {
            let mut was_hung = false;
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let (is_blocked, report) = (partition.step_down_if_blocked(), disk.report());
                let leads = partition.standing().borrow().leads.is_some();
                let is_stalled = !leads && (is_blocked || report.waiting_ms >= STALLED_MS);
                tell.send_if_modified(|now| std::mem::replace(now, is_stalled) != is_stalled);
                // One look is not enough: the process may have been suspended during a write.
                if report.is_hung() && was_hung {
                    disk.note_hang();
                }
                if report.is_hung() != was_hung {
                    was_hung = report.is_hung();
                    let (path, device) = (report.path, report.device);
                    if was_hung {
                        tracing::error!(path, device, "the metadata disk hangs");
                    } else {
                        tracing::warn!(path, device, "the metadata disk is responding again");
                    }
                }
            }
        };
        let thread = std::thread::Builder::new().name("metadata-watch".into()).spawn(body)?;
        Ok(Watchdog { stalled, stop, thread: Some(thread) })
    }
}

impl Drop for Watchdog {
    /// Waits for the thread. It holds the rows, which delete their obsolete files when they are dropped.
    fn drop(&mut self) {
        // Both fail only if the thread has panicked.
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
