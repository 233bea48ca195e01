//! Frames on a connection: reading and writing them, with deadlines.

use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::time::Duration;

use device::IoBuf;
use request_id::RequestId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::yield_now;

use crate::frame::{FrameError, HEADER_BYTES, Header, LEVEL_2, RDMA_REQUESTS, REQUEST_IDS, VERSION, What};
use crate::liveness::Liveness;
use crate::message::{Message, SMALL_MAX};
use crate::rejected::explain;

/// A frame must arrive completely within this many keepalive timeouts, even if bytes keep trickling in.
const FRAME_SILENCES: u32 = 6;

/// With this many calls in flight on a connection, its writer lets other tasks run before it writes, so that one system call
/// carries their messages too. With fewer, latency matters more.
const BATCHING_FROM: usize = 8;

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Broken {
    #[error("the peer closed the connection")]
    Closed,
    #[error("{}", explain(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the peer sent an unexpected frame")]
    Unexpected,
    #[error(
        "the peer uses protocol version {0}, but this process uses version {VERSION}; upgrade the older one"
    )]
    OtherVersion(u16),
    #[error("the peer stopped sending heartbeats")]
    Silent,
    #[error("timed out waiting for the rest of a frame")]
    Unfinished,
    #[error("the connection is not in use")]
    Idle,
    #[error("redirected to '{0}'")]
    Elsewhere(String),
}

/// The reading half of a connection.
pub(crate) struct Reader<'a, R> {
    from: R,
    pulse: &'a Liveness,
    silence: Duration,
    /// The last frame was large, so the task lets others run before it reads on.
    has_had_turn: bool,
}

/// A frame of which only the header was read.
pub(crate) struct Begun {
    pub header: Header,
    /// The request ID that preceded it.
    pub request_id: Option<RequestId>,
    bytes: [u8; HEADER_BYTES],
}

impl<'a, R: AsyncRead + Unpin> Reader<'a, R> {
    pub(crate) fn new(from: R, pulse: &'a Liveness, silence: Duration) -> Self {
        Reader { from, pulse, silence, has_had_turn: false }
    }

    /// Reads the peer's first frame, and returns its feature bits.
    pub(crate) async fn hello(&mut self) -> Result<u8, Broken> {
        let begun = self.begin().await?;
        if begun.header.what != What::Hello {
            return Err(Broken::Unexpected);
        }
        let version = begun.header.kind;
        let features = self.finish(begun).await?.head.first().copied().unwrap_or(0);
        if version == VERSION { Ok(features) } else { Err(Broken::OtherVersion(version)) }
    }

    /// Reads the header of the next frame other than a ping or a request ID. Its lengths are checked, but not yet its checksum.
    pub(crate) async fn begin(&mut self) -> Result<Begun, Broken> {
        if std::mem::take(&mut self.has_had_turn) {
            yield_now().await;
        }
        let mut request_id = None;
        loop {
            let mut bytes = [0; HEADER_BYTES];
            // The first byte has no deadline of its own: pings show whether the peer is there.
            let first = self.some(&mut bytes).await?;
            if first == 0 {
                return Err(Broken::Closed);
            }
            if first < HEADER_BYTES {
                let rest = tokio::time::timeout(self.silence, self.fill(&mut bytes[first..]));
                rest.await.map_err(|_| Broken::Unfinished)??;
            }
            let header = Header::read(&bytes)?;
            match header.what {
                What::Ping => {}
                What::RequestId => request_id = NonZeroU64::new(header.call).map(RequestId),
                _ => return Ok(Begun { header, request_id, bytes }),
            }
            Header::check(&bytes, &[])?;
        }
    }

    /// Reads the rest of a frame. The caller must have reserved memory for it.
    pub(crate) async fn finish(&mut self, begun: Begun) -> Result<Message, Broken> {
        let within = self.silence * FRAME_SILENCES;
        let rest = async {
            let Header { kind, head, bulk, .. } = begun.header;
            let mut head = vec![0; head];
            self.fill(&mut head).await?;
            Header::check(&begun.bytes, &head)?;
            let mut message = Message { kind, head, bulk: Vec::new() };
            if bulk > 0 {
                // The bulk is whole blocks, so no stale byte remains. After an error the buffer is dropped.
                let mut buf = IoBuf::for_overwrite(bulk);
                self.fill(&mut buf).await?;
                process::simulate_work(bulk);
                self.has_had_turn = bulk > SMALL_MAX;
                message.bulk.push(buf);
            }
            Ok(message)
        };
        tokio::time::timeout(within, rest).await.map_err(|_| Broken::Unfinished)?
    }

    async fn fill(&mut self, mut buf: &mut [u8]) -> Result<(), Broken> {
        while !buf.is_empty() {
            let read = self.some(buf).await?;
            if read == 0 {
                return Err(Broken::Closed);
            }
            buf = &mut buf[read..];
        }
        Ok(())
    }

    async fn some(&mut self, buf: &mut [u8]) -> Result<usize, Broken> {
        let read = match self.from.read(buf).await {
            Ok(read) => read,
            // rustls reports this error when the peer closes the socket without a TLS close_notify.
            Err(why) if why.kind() == io::ErrorKind::UnexpectedEof => 0,
            Err(why) => return Err(why.into()),
        };
        self.pulse.beat();
        Ok(read)
    }
}

/// The writing half of a connection.
pub(crate) struct Writer<W> {
    to: W,
    /// Small frames that are not written yet. They share TLS records and a system call.
    batch: Vec<u8>,
    /// Whether [`Writer::waits_for_more`] has waited for this batch.
    has_waited: bool,
    /// Whether the peer accepts request IDs.
    pub sends_request_ids: bool,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(crate) fn new(to: W) -> Self {
        Writer { to, batch: Vec::new(), has_waited: false, sends_request_ids: false }
    }

    pub(crate) async fn hello(&mut self) -> io::Result<()> {
        let hello =
            Message { kind: VERSION, head: vec![REQUEST_IDS | RDMA_REQUESTS | LEVEL_2], bulk: Vec::new() };
        self.message(What::Hello, 0, None, &hello).await
    }

    pub(crate) async fn ping(&mut self) -> io::Result<()> {
        self.batch.extend_from_slice(&Header::bare(What::Ping, 0).write(&[]));
        self.flush().await?;
        // The connection is idle.
        self.batch.shrink_to(HEADER_BYTES);
        Ok(())
    }

    /// Writes a message, whose lengths were checked, as a frame.
    pub(crate) async fn message(
        &mut self,
        what: What,
        call: u64,
        request_id: Option<RequestId>,
        message: &Message,
    ) -> io::Result<()> {
        self.push(what, call, request_id, message).await?;
        self.flush().await
    }

    /// As [`Writer::message`], but a small message may stay here until [`Writer::flush`].
    pub(crate) async fn push(
        &mut self,
        what: What,
        call: u64,
        request_id: Option<RequestId>,
        message: &Message,
    ) -> io::Result<()> {
        let Message { kind, head, bulk } = message;
        let bulk_bytes = bulk.iter().map(|buf| buf.len()).sum();
        let header = Header { what, kind: *kind, call, head: head.len(), bulk: bulk_bytes };
        if let Some(RequestId(id)) = request_id.filter(|_| self.sends_request_ids) {
            self.batch
                .extend_from_slice(&Header { call: id.get(), ..Header::bare(What::RequestId, 0) }.write(&[]));
        }
        self.batch.extend_from_slice(&header.write(head));
        process::simulate_work(bulk_bytes);
        let parts = std::iter::once(&head[..]).chain(bulk.iter().map(|buf| &buf[..]));
        let bytes = head.len() + bulk_bytes;
        if self.batch.len() + bytes <= SMALL_MAX {
            parts.for_each(|part| self.batch.extend_from_slice(part));
            return Ok(());
        }
        let mut parts: Vec<_> = std::iter::once(&self.batch[..]).chain(parts).map(IoSlice::new).collect();
        let mut unwritten = &mut parts[..];
        while !unwritten.is_empty() {
            match self.to.write_vectored(unwritten).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut unwritten, written),
            }
        }
        self.batch.clear();
        self.to.flush().await?;
        if bytes > SMALL_MAX {
            // The reading half shares this task.
            yield_now().await;
        }
        Ok(())
    }

    /// Call it when there is nothing more to push. Returns whether other tasks have run meanwhile, so that the caller must look
    /// again; otherwise the caller flushes. That happens at most once for each batch.
    pub(crate) async fn waits_for_more(&mut self, calls_in_flight: usize) -> bool {
        let waits = !self.batch.is_empty() && !self.has_waited && calls_in_flight >= BATCHING_FROM;
        if waits {
            self.has_waited = true;
            yield_now().await;
        }
        waits
    }

    /// Writes everything that was pushed.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.has_waited = false;
        if self.batch.is_empty() {
            return Ok(());
        }
        self.to.write_all(&self.batch).await?;
        self.batch.clear();
        self.to.flush().await
    }
}
