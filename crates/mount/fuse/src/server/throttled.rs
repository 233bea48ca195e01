//! Requests that wait for the volume's limits.
//!
//! Such a request has not reached the filesystem, and its latency counts only from then. If its caller is killed, a request that was
//! answered early is dropped. Any other one runs at once, because the filesystem has to decide its outcome: a failed write, for
//! example, must be removed from the page cache.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use types::Errno;
use vfs::{Abandonment, Ctx, Op, Ticket};

use super::{Running, Server, Shared};
use crate::answer::Answer;

/// The waiting requests, by ID. Sending makes one run now, and dropping the sender cancels it.
#[derive(Default)]
pub(super) struct Throttled(Mutex<HashMap<u64, oneshot::Sender<()>>>);

impl Shared {
    /// The ticket of a request, and whether the request has to wait for it.
    pub(super) fn ticket(&self, op: &Op, ctx: Ctx) -> (Option<Ticket>, bool) {
        let Some(mut ticket) = self.filesystem.throttle().and_then(|throttle| Ticket::of(throttle, op))
        else {
            return (None, false);
        };
        // A resent request may have run already, and a failover must not take longer because of a limit.
        if ctx.resent || ctx.unique == 0 {
            ticket.force();
            return (Some(ticket), false);
        }
        let waits = !ticket.try_pay();
        (Some(ticket), waits)
    }
}

impl Server {
    /// Runs an operation when its ticket is paid.
    pub(super) fn run_throttled(&self, mut running: Running, op: Op, mut answer: impl Answer) {
        let (shared, (hurry, hurried)) = (Arc::clone(&self.shared), oneshot::channel());
        let (ctx, request_id) = (running.ctx, running.request_id);
        shared.throttled.0.lock().insert(ctx.unique, hurry);
        answer.waits();
        self.runtime.spawn(async move {
            let is_wanted = match &mut running.ticket {
                Some(ticket) => wait(ticket, hurried).await,
                None => true,
            };
            shared.throttled.0.lock().remove(&ctx.unique);
            running.start = Instant::now();
            if !is_wanted {
                return shared.finish(&running, Err(Errno::EINTR), answer);
            }
            running.note_wait(&shared);
            let future = request_id.during(|| shared.handle(op, ctx));
            let result = request_id.scope(Abandonment::scope(answer.abandonment(), future)).await;
            shared.finish(&running, result, answer);
        });
    }

    /// Starts a request now if it is waiting for its ticket, and returns whether it was.
    pub(crate) fn hurry(&self, unique: u64) -> bool {
        let waiting = self.shared.throttled.0.lock().remove(&unique);
        waiting.is_some_and(|hurry| hurry.send(()).is_ok())
    }

    /// Drops a request that is being answered early, unless it has begun.
    pub(crate) fn cancel_if_throttled(&self, unique: u64) {
        self.shared.throttled.0.lock().remove(&unique);
    }
}

/// Returns `false` if the request was canceled.
async fn wait(ticket: &mut Ticket, hurried: oneshot::Receiver<()>) -> bool {
    let is_wanted = tokio::select! {
        biased;
        hurried = hurried => hurried.is_ok(),
        () = ticket.pay() => return true,
    };
    if is_wanted {
        ticket.force();
    }
    is_wanted
}
