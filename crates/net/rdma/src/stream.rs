//! The stream: drives the credit protocol whenever it is read or written, and waits for the device in tokio.

use std::io::{self, IoSlice};
use std::os::fd::RawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use parking_lot::Mutex;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::runtime::Handle;

use crate::cm::Channel;
use crate::flow::Flow;
use crate::queue_pair::QueuePair;

/// A reliable byte stream. The end of the connection is an error at both ends, whatever caused it.
///
/// Dropping it disconnects, and discards what the peer has not acknowledged; `shutdown` waits for that first.
pub struct Stream {
    /// `None` only while it is dropped.
    connection: Option<Connection>,
    waiters: Arc<Waiters>,
}

/// The descriptors come first, so that tokio forgets them before they are closed.
pub(crate) struct Connection {
    notifications: AsyncFd<RawFd>,
    pub events: AsyncFd<Arc<Channel>>,
    pub flow: Flow<QueuePair>,
    /// A notification is requested, and has not been taken.
    is_armed: bool,
    failure: Option<(io::ErrorKind, String)>,
}

/// The tasks that wait to read and to write. Each completion can serve either, so both are woken.
#[derive(Default)]
struct Waiters(Mutex<[Option<Waker>; 2]>);

const READER: usize = 0;
const WRITER: usize = 1;

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        let wakers = std::mem::take(&mut *self.0.lock());
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Connection {
    pub fn new(pair: QueuePair, events: AsyncFd<Arc<Channel>>) -> io::Result<Connection> {
        let flow = Flow::new(pair)?;
        // SAFETY: the queue pair keeps the descriptor open, and is dropped after `notifications`.
        #[allow(unsafe_code)]
        let notifications =
            unsafe { AsyncFd::register_with_interest(flow.queues().notifications(), Interest::READABLE) }?;
        Ok(Connection { notifications, events, flow, is_armed: false, failure: None })
    }

    /// Waits until completions have been handled.
    fn poll_advance(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if self.flow.advance()? {
                return Poll::Ready(Ok(()));
            }
            if !self.is_armed {
                // Completions from before the request cause no notification, so the queue is read again.
                self.flow.queues().request_notification()?;
                self.is_armed = true;
                continue;
            }
            if let Poll::Ready(mut ready) = self.notifications.poll_read_ready(cx)? {
                if let Ok(taken) = ready.try_io(|_| self.flow.queues().take_notification()) {
                    taken?;
                    self.is_armed = false;
                }
                continue;
            }
            let mut ready = ready!(self.events.poll_read_ready(cx))?;
            // Any event of an established connection ends it: a disconnect, or a change of the device.
            if let Ok(event) = ready.try_io(|channel| channel.get_ref().event()) {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, event?.to_string())));
            }
        }
    }

    /// Keeps the first failure.
    fn note<T>(&mut self, result: io::Result<T>) -> Option<T> {
        result.map_err(|why| _ = self.failure.get_or_insert_with(|| (why.kind(), why.to_string()))).ok()
    }
}

impl Stream {
    pub(crate) fn new(connection: Connection) -> Stream {
        Stream { connection: Some(connection), waiters: Arc::default() }
    }

    pub(crate) fn connection(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("the stream is not being dropped")
    }

    /// Repeats `attempt` after each batch of completions until it returns a value, or the connection has failed.
    fn poll_until<T>(
        &mut self,
        cx: &mut Context<'_>,
        waiter: usize,
        mut attempt: impl FnMut(&mut Connection) -> Option<T>,
    ) -> Poll<io::Result<T>> {
        // A fast peer must not keep this task from yielding.
        let budget = ready!(tokio::task::coop::poll_proceed(cx));
        loop {
            if let Some(value) = attempt(self.connection()) {
                budget.made_progress();
                return Poll::Ready(Ok(value));
            }
            if let Some((kind, why)) = self.connection().failure.clone() {
                self.waiters.wake_by_ref();
                return Poll::Ready(Err(io::Error::new(kind, why)));
            }
            self.waiters.0.lock()[waiter] = Some(cx.waker().clone());
            let both = Waker::from(self.waiters.clone());
            let advanced = ready!(self.connection().poll_advance(&mut Context::from_waker(&both)));
            self.connection().note(advanced);
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_until(cx, READER, |connection| {
            let (read, result) = connection.flow.read(buf.remaining(), |piece| buf.put_slice(piece));
            connection.note(result);
            (read > 0 || buf.remaining() == 0).then_some(())
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_until(cx, WRITER, |connection| {
            if connection.failure.is_some() {
                return None;
            }
            let written = connection.flow.write(parts);
            connection.note(written).filter(|bytes| *bytes > 0 || parts.iter().all(|part| part.is_empty()))
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Everything that was written is with the device already.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Ends both directions, once the peer has acknowledged what was written.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_until(cx, WRITER, |connection| {
            connection.flow.is_delivered().then(|| connection.flow.queues().id().disconnect())
        })
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // Destroying the queue pair waits for the device's firmware.
        if let (Some(connection), Ok(runtime)) = (self.connection.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(connection));
        }
    }
}
