//! Room for an answer that is reserved before the answer exists.
//!
//! By default an answer is counted when it is ready, so answers that are produced faster than the network takes them pile up outside
//! the limits. A handler that produces large answers therefore uses [`with_answer_room`], which reserves in two steps:
//!
//! 1. The connection's room comes before the work. A peer behind a slow network waits here, and holds nothing that others need.
//! 2. The room of all connections comes after the work, but before the handler releases its own limit on the work's buffers. Taking
//!    it earlier would let a slow disk hold it.
//!
//! For the same reason, slow work returns the connection's room.

use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crate::connection::Caller;
use crate::message::BULK_MAX;
use crate::room::Held;

/// Work that takes longer than this no longer counts against its connection.
const SLOW_WORK: Duration = Duration::from_millis(250);

/// The memory reserved for a response in its connection's budget and in the server's budget.
pub(crate) type AnswerRoom = (Option<Held>, Held);

tokio::task_local! {
    static CURRENT: Current;
}

/// The call that a task is handling.
struct Current {
    caller: Arc<Caller>,
    call: Cell<Option<[Held; 2]>>,
    answer: Cell<Option<AnswerRoom>>,
}

/// Runs a handler and releases the memory of its `call`. Returns the memory that the handler reserved for its response.
pub(crate) fn handle<T>(
    caller: Arc<Caller>,
    call: [Held; 2],
    handler: impl Future<Output = T>,
) -> impl Future<Output = (T, Option<AnswerRoom>)> {
    let current = Current { caller, call: Cell::new(Some(call)), answer: Cell::new(None) };
    CURRENT.scope(current, async { (handler.await, CURRENT.with(|current| current.answer.take())) })
}

/// Runs the `work` that produces about `bytes` of the current call's answer, and returns when the answer counts against the server's
/// [`Limits`](crate::Limits). If the work's buffers have a limit of their own, return its permit from `work`, so that they are always
/// counted somewhere.
///
/// Use it at most once, in the task of [`Serve::call`](crate::Serve::call), and only for a call that is small itself. Outside a
/// server it only runs `work`.
pub async fn with_answer_room<T>(bytes: usize, work: impl Future<Output = T>) -> T {
    let (bytes, mut work) = (bytes.min(BULK_MAX), pin!(work));
    // Release the request's memory first: calls that hold memory while waiting for more could deadlock.
    let caller = CURRENT.try_with(|current| {
        drop(current.call.take());
        Arc::clone(&current.caller)
    });
    let Ok(caller) = caller else { return work.await };
    let of_connection = caller.room.take(bytes).await;
    let in_time = tokio::time::timeout(SLOW_WORK, &mut work).await;
    let of_connection = in_time.is_ok().then_some(of_connection);
    let output = match in_time {
        Ok(output) => output,
        Err(_) => work.await,
    };
    let of_all = caller.shared.room.take(bytes).await;
    CURRENT.with(|current| current.answer.set(Some((of_connection, of_all))));
    output
}
