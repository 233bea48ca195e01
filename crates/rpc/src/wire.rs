//! Frames on a connection: reading and writing them, with deadlines.

use std::io;
use std::time::Duration;

use device::IoBuf;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::frame::{FrameError, HEADER_BYTES, Header, VERSION, What};
use crate::liveness::Liveness;
use crate::message::{Message, SMALL_MAX};
use crate::rejected::explain;

/// A frame that takes longer than this many silences to arrive is given up, however much is heard meanwhile.
const FRAME_SILENCES: u32 = 6;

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
    bytes: [u8; HEADER_BYTES],
}

impl<'a, R: AsyncRead + Unpin> Reader<'a, R> {
    pub(crate) fn new(from: R, pulse: &'a Liveness, silence: Duration) -> Self {
        Reader { from, pulse, silence }
    }

    /// Reads the peer's first frame.
    pub(crate) async fn hello(&mut self) -> Result<(), Broken> {
        let begun = self.begin().await?;
        if begun.header.what != What::Hello {
            return Err(Broken::Unexpected);
        }
        let version = begun.header.kind;
        self.finish(begun).await?;
        if version == VERSION { Ok(()) } else { Err(Broken::OtherVersion(version)) }
    }

    /// Reads the header of the next frame that is no ping. Only its lengths were checked then, not its checksum.
    pub(crate) async fn begin(&mut self) -> Result<Begun, Broken> {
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
            if header.what != What::Ping {
                return Ok(Begun { header, bytes });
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
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(crate) fn new(to: W) -> Self {
        Writer { to, small: Vec::new() }
    }

    pub(crate) async fn hello(&mut self) -> io::Result<()> {
        self.bare(Header::bare(What::Hello, VERSION)).await
    }

    pub(crate) async fn ping(&mut self) -> io::Result<()> {
        self.bare(Header::bare(What::Ping, 0)).await
    }

    async fn bare(&mut self, header: Header) -> io::Result<()> {
        self.to.write_all(&header.write(&[])).await?;
        self.to.flush().await
    }

    /// Writes a message, whose lengths were checked, as a frame.
    pub(crate) async fn message(&mut self, what: What, call: u64, message: &Message) -> io::Result<()> {
        let Message { kind, head, bulk } = message;
        let bulk_bytes = bulk.iter().map(|buf| buf.len()).sum();
        let header = Header { what, kind: *kind, call, head: head.len(), bulk: bulk_bytes };
        let bytes = header.write(head);
        if head.len() + bulk_bytes <= SMALL_MAX {
            self.small.clear();
            self.small.extend_from_slice(&bytes);
            self.small.extend_from_slice(head);
            for buf in bulk {
                self.small.extend_from_slice(buf);
            }
            self.to.write_all(&self.small).await?;
        } else {
            self.to.write_all(&bytes).await?;
            self.to.write_all(head).await?;
            for buf in bulk {
                self.to.write_all(buf).await?;
            }
        }
        self.to.flush().await
    }
}
