//! Timeouts on a lack of progress. A transfer may take any time, as long as bytes move.

use std::convert::Infallible;
use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until, timeout, timeout_at};

use crate::Inner;
use crate::bandwidth::Bandwidth;
use crate::errors::{Action, Failure};

/// How long a server may take to connect, to answer, or to send the next bytes.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The bytes that the connection gets at a time.
const PIECE: usize = 64 << 10;

impl Inner {
    /// The answer to a request without a body.
    pub(crate) async fn answer<T, E: ProvideErrorMetadata + Error + 'static>(
        &self,
        action: Action,
        request: impl Future<Output = Result<T, SdkError<E>>>,
    ) -> Result<T, Failure> {
        let answer = timeout(SILENCE_MAX, request).await.map_err(|_| self.server.silent())?;
        answer.map_err(|error| self.explain(action, &error))
    }
}

/// How many bytes of an upload the connection has taken, and when it took the last ones.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Mutex<(usize, Instant)>>);

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress(Arc::new(Mutex::new((0, Instant::now()))))
    }

    /// A body that reports to this.
    pub(crate) fn body(&self, bytes: Bytes, bandwidth: Option<Arc<Bandwidth>>) -> WatchedBody {
        WatchedBody { rest: bytes, progress: self.clone(), bandwidth, pause: None }
    }

    /// Runs the request until it has made no progress for `patience`. The error is the number of bytes that were taken.
    pub(crate) async fn watch<T>(
        &self,
        patience: Duration,
        request: impl Future<Output = T>,
    ) -> Result<T, usize> {
        let mut request = pin!(request);
        loop {
            let (taken, at) = *self.0.lock();
            let limit = if taken == 0 { SILENCE_MAX } else { patience };
            match timeout_at(at + limit, &mut request).await {
                Ok(done) => return Ok(done),
                Err(_) if self.0.lock().0 == taken => return Err(taken),
                Err(_) => {}
            }
        }
    }
}

/// The body of an upload. The connection asks for the next piece only when its buffers have room.
pub(crate) struct WatchedBody {
    rest: Bytes,
    progress: Progress,
    bandwidth: Option<Arc<Bandwidth>>,
    /// Ends when the next piece may be sent.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let len = self.rest.len().min(PIECE);
        if len == 0 {
            return Poll::Ready(None);
        }
        if let WatchedBody { bandwidth: Some(bandwidth), pause, .. } = &mut *self {
            let sleep = pause.get_or_insert_with(|| Box::pin(sleep_until(bandwidth.reserve(len))));
            ready!(sleep.as_mut().poll(context));
            *pause = None;
        }
        let piece = self.rest.split_to(len);
        let mut progress = self.progress.0.lock();
        *progress = (progress.0 + len, Instant::now());
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
