//! The socket under TLS, with a read buffer that is large only while data arrives fast.
//!
//! rustls reads 4 KiB at a time, which would take 256 system calls for an extent.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use device::IoBuf;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The buffer that every connection keeps.
const SMALL: usize = 32 << 10;

/// The bytes of one system call at full speed: a quarter of the largest message, which still fits a core's cache.
pub(crate) const BURST: usize = crate::message::BULK_MAX / 4;

/// A stream with a read buffer.
pub(crate) struct Socket<S = TcpStream> {
    stream: S,
    small: Box<[u8]>,
    /// Replaces `small` after a read has filled that, until the stream has no more data.
    large: Option<IoBuf>,
    /// The received bytes that have not been passed on. The rest of `large` is stale and is never read.
    unread: Range<usize>,
    is_busy: bool,
}

/// Prepares a connected socket.
pub(crate) fn socket(stream: TcpStream) -> io::Result<Socket> {
    stream.set_nodelay(true)?;
    Ok(Socket::new(stream))
}

impl<S> Socket<S> {
    fn new(stream: S) -> Socket<S> {
        Socket { stream, small: vec![0; SMALL].into(), large: None, unread: 0..0, is_busy: false }
    }

    pub(crate) fn get_ref(&self) -> &S {
        &self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.unread.is_empty() {
            if this.is_busy {
                this.large.get_or_insert_with(|| IoBuf::for_overwrite(BURST));
            }
            let mut buffer = ReadBuf::new(this.large.as_deref_mut().unwrap_or(&mut this.small));
            let polled = Pin::new(&mut this.stream).poll_read(cx, &mut buffer);
            let received = buffer.filled().len();
            this.is_busy = received >= SMALL;
            if !matches!(polled, Poll::Ready(Ok(()))) {
                this.large = None;
                return polled;
            }
            this.unread = 0..received;
        }
        let unread = &this.large.as_deref().unwrap_or(&this.small)[this.unread.clone()];
        let count = unread.len().min(to.remaining());
        to.put_slice(&unread[..count]);
        this.unread.start += count;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::Socket;

    #[tokio::test(start_paused = true)]
    async fn a_burst_takes_few_reads_and_its_buffer_is_released() {
        let (mut peer, stream) = duplex(2 << 20);
        let mut socket = Socket::new(stream);
        for (bytes, expected_reads) in [(100, 1), (1 << 20, 5), (5_000, 1), (40_000, 2)] {
            let sent: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
            peer.write_all(&sent).await.unwrap();
            let (mut received, mut reads, mut part) = (Vec::new(), 0, [0; 4096]);
            loop {
                let asks_stream = socket.unread.is_empty();
                let read = tokio::time::timeout(Duration::from_secs(1), socket.read(&mut part));
                let Ok(count) = read.await else { break };
                received.extend_from_slice(&part[..count.unwrap()]);
                reads += usize::from(asks_stream);
            }
            assert!(received == sent, "other bytes than the {bytes} that were sent");
            assert_eq!((reads, socket.large.is_some()), (expected_reads, false));
        }
    }
}
