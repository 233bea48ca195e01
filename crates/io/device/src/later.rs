//! A short write that is deferred until its future is polled.
//!
//! A thread that waits for a sync performs short operations itself. It may request a write while it holds a
//! lock, and deferring the write keeps the lock's other users from waiting for the disk.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::file_disk::Shared;
use crate::request::Request;
use crate::{IoError, IoFuture, IoVec};

/// A deferred write, performed synchronously by the first thread that polls it.
pub(crate) struct Later {
    shared: Arc<Shared>,
    /// The write to perform. The first poll takes it.
    request: Option<Request>,
    answer: IoFuture<IoVec>,
}

impl Later {
    pub(crate) fn new(shared: Arc<Shared>, request: Request, answer: IoFuture<IoVec>) -> Later {
        Later { shared, request: Some(request), answer }
    }
}

impl Future for Later {
    type Output = Result<IoVec, IoError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(request) = self.request.take() {
            inline_poll::before_waiting();
            let flush = self.shared.complete(request);
            assert!(flush.is_none(), "only a flush is followed by another one");
        }
        self.answer.as_mut().poll(cx)
    }
}
