//! Group commit for the Raft log: the single writer task and its queue.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use openraft::storage::IOFlushed;
use openraft_rt::AsyncRuntime;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::backlog::Backlog;
use super::recover::Contents;
use super::{LogBackend, LogError};
use crate::raft_types::Types;
use crate::record::{Position, Record};
use crate::runtime::Rt;
use crate::stop::Stop;

/// The writer stops adding jobs to a write once it has collected this many bytes.
const ROUND: usize = 512 * 1024;

/// After this idle time, the writer appends a marker that says that the last records are durable.
const IDLE: Duration = Duration::from_millis(10);

/// The capacity of the writer's job queue.
pub(crate) const QUEUE: usize = 1024;

/// The action to take once a job's records are durable.
pub(crate) enum Done {
    /// openraft's callback is called.
    Flushed(IOFlushed<Types>),
    /// A waiting call is completed.
    Waiter(oneshot::Sender<io::Result<()>>),
    /// The log before the oldest record that is still needed is freed.
    Free,
    /// No action.
    Nothing,
}

/// Records that are written together.
pub(crate) struct Job {
    pub(crate) records: Vec<Record>,
    pub(crate) done: Done,
}

/// The state of one group's log that openraft's storage calls share with the writer task.
pub(crate) struct LogShared {
    pub(crate) group: u32,
    contents: Mutex<Contents>,
    /// Signals that entries were added to `contents`.
    pub(super) appended: Notify,
    /// The last entry that is durable.
    pub(crate) durable: watch::Sender<Option<Position>>,
    /// The log's used bytes and its capacity.
    pub(crate) space: watch::Sender<(u64, u64)>,
    /// The number of purges since the log was opened.
    pub(crate) purges: AtomicU64,
    /// The last entry that the most recently installed snapshot covers.
    pub(crate) installed: watch::Sender<Option<Position>>,
    /// The first index that is still replicated from the log. Earlier entries come from the backlog.
    pub(crate) sent_from: watch::Sender<u64>,
    pub(crate) backlog: Backlog,
}

impl LogShared {
    pub(crate) fn new(group: u32, contents: Contents, used: u64, capacity: u64) -> Arc<LogShared> {
        let durable = watch::Sender::new(contents.last());
        let space = watch::Sender::new((used, capacity));
        Arc::new(LogShared {
            group,
            contents: Mutex::new(contents),
            appended: Notify::new(),
            durable,
            space,
            purges: AtomicU64::new(0),
            installed: watch::Sender::new(None),
            sent_from: watch::Sender::new(0),
            backlog: Backlog::default(),
        })
    }

    /// Stops replicating the older half of the log, but no entry after `synced`. Entries cannot be purged while they
    /// are being sent to a slow replica.
    pub(crate) fn give_up_old(&self, synced: u64) {
        let half = {
            let contents = self.contents();
            contents.first() + contents.entries.len() as u64 / 2
        };
        self.sent_from.send_if_modified(|from| {
            let later = half.min(synced + 1);
            later > *from && std::mem::replace(from, later) != later
        });
    }

    /// Waits until at most 7/8 of the log is in use. A follower needs this because the leader may purge its own log
    /// sooner and keep sending entries.
    pub(crate) async fn has_room(&self) {
        let has_room = |(used, capacity): &(u64, u64)| *used <= capacity / 8 * 7;
        // Cannot fail: `self` keeps the channel's sender alive.
        let _ = self.space.subscribe().wait_for(has_room).await;
    }

    /// Waits until entry `index` is no longer replicated from the log.
    pub(crate) async fn is_given_up(&self, index: u64) {
        // Cannot fail: `self` keeps the channel's sender alive.
        let _ = self.sent_from.subscribe().wait_for(|from| index < *from).await;
    }

    pub(crate) fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock()
    }

    /// Waits until entry `index` has been appended. It need not be durable.
    pub(crate) async fn has_entry(&self, index: u64) {
        loop {
            let appended = self.appended.notified();
            if self.contents().next() > index {
                return;
            }
            appended.await;
        }
    }

    /// Waits until the entry at `position` is durable or purged.
    pub(crate) async fn is_durable(&self, position: Position) {
        if *self.durable.borrow() < Some(position) {
            // Cannot fail: `self` keeps the channel's sender alive.
            let _ = self.durable.subscribe().wait_for(|durable| *durable >= Some(position)).await;
        }
    }

    /// Notes that `records` are durable at `lsn`.
    fn written(&self, records: &[Record], lsn: u64) {
        let mut contents = self.contents();
        let mut last = None;
        for record in records {
            match record {
                Record::Entry { position, .. } => {
                    let first = contents.first();
                    let at = position.index.checked_sub(first).map(|at| at as usize);
                    if let Some(logged) = at.and_then(|at| contents.entries.get_mut(at))
                        && logged.entry.log_id == (*position).into()
                    {
                        logged.lsn = lsn;
                        last = Some(*position);
                    }
                }
                Record::Vote(ballot) if contents.vote == Some(*ballot) => contents.vote_lsn = Some(lsn),
                Record::Purge { upto, .. } if contents.purged == Some(*upto) => {
                    contents.purge_lsn = Some(lsn);
                    last = last.max(Some(*upto));
                }
                Record::Truncate(_) => contents.truncations -= 1,
                Record::Vote(_) | Record::Purge { .. } => {}
            }
        }
        drop(contents);
        if last.is_some() {
            // The durable position only rises here. `truncate_after` lowers it before entries are replaced.
            self.durable.send_if_modified(|durable| {
                let is_later = *durable < last;
                *durable = last.max(*durable);
                is_later
            });
        }
    }
}

/// Writes queued jobs until all senders are gone. A failure stops the partition: nothing is written after it.
pub(crate) async fn write_log<B: LogBackend>(
    mut backend: B,
    shared: Arc<LogShared>,
    mut queue: mpsc::Receiver<Job>,
    stop: Stop,
) {
    let mut stamped = true;
    loop {
        let next = if stamped {
            queue.recv().await
        } else if let Ok(next) = Rt::timeout(IDLE, queue.recv()).await {
            next
        } else {
            stamped = true;
            if let Err(error) = backend.stamp().await {
                stop.cannot_write(error.to_string());
            }
            continue;
        };
        let Some(first) = next else { return };
        let mut jobs = vec![first];
        let mut bytes = 0;
        let mut encoded: Vec<(u16, Vec<u8>)> = Vec::new();
        let mut taken = 0;
        loop {
            for record in &jobs[taken].records {
                let record = record.encode(shared.group);
                bytes += record.1.len();
                encoded.push(record);
            }
            taken += 1;
            if bytes >= ROUND {
                break;
            }
            match queue.try_recv() {
                Ok(job) => jobs.push(job),
                Err(_) => break,
            }
        }
        match write_round(&mut backend, &shared, encoded, &jobs).await {
            Ok(()) => {
                stamped = false;
                for job in jobs {
                    finish(job.done, Ok(()));
                }
            }
            Err(error) => {
                let text = error.to_string();
                stop.cannot_write(text.clone());
                for job in jobs {
                    finish(job.done, Err(io::Error::other(text.clone())));
                }
                queue.close();
                while let Some(job) = queue.recv().await {
                    finish(job.done, Err(io::Error::other(text.clone())));
                }
            }
        }
    }
}

async fn write_round<B: LogBackend>(
    backend: &mut B,
    shared: &LogShared,
    encoded: Vec<(u16, Vec<u8>)>,
    jobs: &[Job],
) -> Result<(), LogError> {
    let lsn = backend.append(encoded).await?;
    for job in jobs {
        shared.written(&job.records, lsn);
    }
    if jobs.iter().any(|job| matches!(job.done, Done::Free)) {
        // This write made the purge mark and the vote durable, so older records can be freed. But a later purge or
        // truncation may be queued, which has removed entries from memory without a durable record. Then nothing is
        // freed now, and a later write frees the space.
        let needed = {
            let contents = shared.contents();
            let marked = contents.purge_lsn.is_some() || contents.purged.is_none();
            let is_whole = marked && contents.truncations == 0;
            is_whole.then(|| contents.needed_from().min(lsn))
        };
        if let Some(needed) = needed {
            backend.free_before(needed).await?;
        }
    }
    shared.space.send_replace((backend.used(), backend.capacity()));
    Ok(())
}

fn finish(done: Done, result: io::Result<()>) {
    match done {
        Done::Flushed(callback) => callback.io_completed(result),
        Done::Waiter(waiter) => {
            // The waiter may have been dropped with its task.
            let _ = waiter.send(result);
        }
        Done::Free | Done::Nothing => {}
    }
}
