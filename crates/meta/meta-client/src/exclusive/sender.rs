//! Sends the write-back queue to the service, one batch at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clock::Clock;
use namespace::{Command, Reply};
use request_id::{RequestId, SLOW, warn_limited};

use super::command_log::CommandLog;
use super::maps::Maps;
use super::queue::{Queue, Taken};
use crate::{CallError, Session, SessionError};

/// How long the sender collects commands for a batch while no caller waits.
const LINGER: Duration = Duration::from_millis(10);

/// How many times as long it waits while it has only locks and unlocks. Most of those cancel each other.
const LOCK_LINGERS: u32 = 10;

/// The pause before retrying a batch that the service refused because its own disk is full.
const RETRY: Duration = Duration::from_millis(250);

/// Sends batches until the session ends. Only one batch is in flight, which keeps the order, and its command
/// slot makes it apply exactly once. The session resends a batch whose reply is lost. Dropping the future has
/// the same effect as a crash: the queued commands are not sent.
pub(super) async fn run(
    session: Arc<Session>,
    queue: Arc<Queue>,
    log: CommandLog,
    maps: Arc<Maps>,
    clock: Arc<dyn Clock>,
) {
    loop {
        let (any, wanted) = queue.due();
        if !any {
            queue.work.notified().await;
            continue;
        }
        if !wanted {
            gather(&queue, clock.as_ref()).await;
        }
        for _ in 1..LOCK_LINGERS {
            if queue.due().1 || queue.last_change() > queue.acked() {
                break;
            }
            gather(&queue, clock.as_ref()).await;
        }
        let Taken { mut commands, wanting, may_be_there, first, last, precedes_deletion, request_id } =
            queue.take();
        // This task alone uses the journal's slot.
        let seq = session.next_sequence();
        log.sends(seq, first, last).await;
        namespace::coalesce_locks(&mut commands);
        let journal = Command::Journal { commands };
        // A read-only service accepts deletions, but a deletion cannot overtake earlier commands. So those
        // commands use the service's reserved space too. They are few, because the mount accepts no more once
        // it knows that the service is read-only.
        let is_read_only = queue.is_refused() || session.read_only().is_some();
        let began = Instant::now();
        let is_promised = precedes_deletion && is_read_only && !journal.is_essential();
        let reply = request_id.scope(session.call_journal(journal, is_promised)).await;
        log_batch(&queue, request_id, began.elapsed(), reply.as_ref().err());
        match reply {
            Ok(Reply::Journaled { replies, differs: None }) => {
                let replies: Vec<Reply> = replies.into_iter().map(|reply| *reply.0).collect();
                let asked = wanting.iter().zip(&replies).filter(|((_, unique), _)| *unique != 0);
                let asked: Vec<_> = asked.map(|((seq, _), reply)| (*seq, reply.clone())).collect();
                log.acked(seq, last, &asked).await;
                wanting.iter().zip(&replies).for_each(|((seq, _), reply)| maps.complete(*seq, reply));
                queue.ack(last, replies, session.read_only());
            }
            Ok(other) => {
                let why = SessionError::Diverged(format!("{other:?}"));
                tracing::error!(error = %why, "pending metadata changes were lost");
                return queue.end(&why);
            }
            Err(SessionError::Call(error @ CallError::ReadOnly(_))) => {
                if !may_be_there {
                    // Clear the journal's record of the batch in flight first: commands must not change while
                    // it lists them.
                    log.refused(seq).await;
                    queue.refuse(&error, |seq| log.withdraw(seq));
                }
                tokio::select! {
                    () = clock.sleep(RETRY) => {}
                    // A caller waits, so retry at once.
                    () = queue.work.notified() => {}
                }
                // A simulated clock returns at once, so yield to let other tasks run.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                let lost = queue.len();
                tracing::error!(%error, lost, "pending metadata changes were lost");
                return queue.end(&error);
            }
        }
    }
}

/// Logs the ID that a batch was sent with, together with the IDs of all requests that waited for it.
fn log_batch(queue: &Queue, request_id: RequestId, took: Duration, error: Option<&SessionError>) {
    match error {
        // A read-only service refuses the batch again and again, and the status reports that.
        Some(SessionError::Call(CallError::ReadOnly(_))) => {}
        Some(error) => {
            warn_limited!(%request_id, waiting = ?queue.waiting_requests(), ?took, %error, "a metadata batch failed")
        }
        None if took > SLOW => {
            warn_limited!(%request_id, waiting = ?queue.waiting_requests(), ?took, "a metadata batch was slow")
        }
        None => {
            tracing::debug!(%request_id, waiting = ?queue.waiting_requests(), ?took, "sent a metadata batch")
        }
    }
}

/// Waits for more commands to batch, until [`LINGER`] has passed, a caller waits or a batch is full.
async fn gather(queue: &Queue, clock: &dyn Clock) {
    let mut linger = clock.sleep(LINGER);
    loop {
        tokio::select! {
            biased;
            () = &mut linger => return,
            () = queue.work.notified() => if queue.due().1 { return },
        }
    }
}
