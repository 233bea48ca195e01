//! Frames on a connection: reading and writing them, with deadlines.

use std::io;
use std::num::NonZeroU64;
use std::time::Duration;

use device::IoBuf;
use request_id::RequestId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::frame::{FrameError, HEADER_BYTES, Header, RDMA_REQUESTS, REQUEST_IDS, VERSION, What};
use crate::liveness::Liveness;
use crate::message::{Message, SMALL_MAX};
use crate::rejected::explain;

/// A frame that takes longer than this many silences to arrive is given up, however much is heard meanwhile.
const FRAME_SILENCES: u32 = 6;

/// The socket under TLS. rustls reads 4 KiB at a time, which would take 256 system calls for an extent.
pub(crate) type Socket = BufReader<TcpStream>;

/// Prepares a connected socket.
pub(crate) fn socket(stream: TcpStream) -> io::Result<Socket> {
    stream.set_nodelay(true)?;
    Ok(BufReader::with_capacity(32 << 10, stream))
}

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
        Reader { from, pulse, silence }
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
        let mut request_id = None;
        loop {
            let mut bytes = [0; HEADER_BYTES];
            // The first byte has no deadline of its own: pings show whether the peer is there.
            let first = self.some(&mut bytes).await?;
            if first == 0 {
                return Err(Broken::Closed);
            }
            let rest = tokio::time::timeout(self.silence, self.fill(&mut bytes[first..]));
            rest.await.map_err(|_| Broken::Unfinished)??;
            let header = Header::read(&bytes)?;
            match header.what {
                What::Ping => {}
                What::RequestId => request_id = NonZeroU64::new(header.call).map(RequestId),
                _ => return Ok(Begun { header, request_id, bytes }),
            }
            Header::check(&bytes, &[])?;
        }
    }

    /// Reads the rest of a frame, for which there has to be memory now.
    pub(crate) async fn finish(&mut self, begun: Begun) -> Result<Message, Broken> {
        let within = self.silence * FRAME_SILENCES;
        let rest = async {
            let Header { kind, head, bulk, .. } = begun.header;
            let mut head = vec![0; head];
            self.fill(&mut head).await?;
            Header::check(&begun.bytes, &head)?;
            let mut message = Message { kind, head, bulk: Vec::new() };
            if bulk > 0 {
                let mut buf = IoBuf::zeroed(bulk);
                self.fill(&mut buf).await?;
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
            // How rustls says that the peer has left without a word.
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
    /// A small frame is written at once, as one TLS record where it fits.
    small: Vec<u8>,
    /// Whether the peer accepts request IDs.
    pub sends_request_ids: bool,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(crate) fn new(to: W) -> Self {
        Writer { to, small: Vec::new(), sends_request_ids: false }
    }

    pub(crate) async fn hello(&mut self) -> io::Result<()> {
        let hello = Message { kind: VERSION, head: vec![REQUEST_IDS | RDMA_REQUESTS], bulk: Vec::new() };
        self.message(What::Hello, 0, None, &hello).await
    }

    pub(crate) async fn ping(&mut self) -> io::Result<()> {
        self.to.write_all(&Header::bare(What::Ping, 0).write(&[])).await?;
        self.to.flush().await
    }

    /// Writes a message, whose lengths were checked, as a frame.
    pub(crate) async fn message(
        &mut self,
        what: What,
        call: u64,
        request_id: Option<RequestId>,
        message: &Message,
    ) -> io::Result<()> {
        let Message { kind, head, bulk } = message;
        let bulk_bytes = bulk.iter().map(|buf| buf.len()).sum();
        let header = Header { what, kind: *kind, call, head: head.len(), bulk: bulk_bytes };
        self.small.clear();
        if let Some(RequestId(id)) = request_id.filter(|_| self.sends_request_ids) {
            self.small
                .extend_from_slice(&Header { call: id.get(), ..Header::bare(What::RequestId, 0) }.write(&[]));
        }
        self.small.extend_from_slice(&header.write(head));
        if head.len() + bulk_bytes <= SMALL_MAX {
            self.small.extend_from_slice(head);
            for buf in bulk {
                self.small.extend_from_slice(buf);
            }
            self.to.write_all(&self.small).await?;
        } else {
            self.to.write_all(&self.small).await?;
            self.to.write_all(head).await?;
            for buf in bulk {
                self.to.write_all(buf).await?;
            }
        }
        self.to.flush().await
    }
}
