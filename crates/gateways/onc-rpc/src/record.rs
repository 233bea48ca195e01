//! Record marking (RFC 5531, section 11): a message is a series of fragments, each preceded by its length.

use std::io::{self, ErrorKind, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::limits::RECORD_MAX;
use crate::xdr::Encoder;

const LAST_FRAGMENT: u32 = 1 << 31;

/// The four bytes before a fragment.
#[derive(Clone, Copy)]
pub(crate) struct Mark(pub u32);

impl Mark {
    pub fn len(self) -> usize {
        (self.0 & !LAST_FRAGMENT) as usize
    }

    pub fn is_last(self) -> bool {
        self.0 & LAST_FRAGMENT != 0
    }

    /// The largest acceptable size of a record that starts with this mark.
    pub fn record_max(self) -> usize {
        if self.is_last() { self.len().min(RECORD_MAX) } else { RECORD_MAX }
    }
}

/// Shows whether a transfer is advancing.
#[derive(Default)]
pub(crate) struct Progress(AtomicBool);

impl Progress {
    fn note(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether any bytes have moved since the last call.
    pub fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// Turns a message into a record of one fragment.
pub(crate) fn frame(message: Encoder) -> Encoder {
    let mut record = Encoder::new();
    record.u32(LAST_FRAGMENT | message.len() as u32).append(message);
    record
}

/// Reads the rest of the record that starts with `mark`. A record above `max` bytes is `InvalidData`.
pub(crate) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    mut mark: Mark,
    max: usize,
    progress: &Progress,
) -> io::Result<Vec<u8>> {
    let mut record = Vec::with_capacity(max);
    loop {
        let end = record.len() + mark.len();
        if end > max {
            return Err(io::Error::new(ErrorKind::InvalidData, format!("a message exceeds {max} bytes")));
        }
        let mut fragment = (&mut *stream).take(mark.len() as u64);
        while record.len() < end {
            if fragment.read_buf(&mut record).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            progress.note();
        }
        if mark.is_last() {
            return Ok(record);
        }
        mark = Mark(stream.read_u32().await?);
    }
}

/// Writes a message as one record.
pub(crate) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    message: Encoder,
    progress: &Progress,
) -> io::Result<()> {
    let record = frame(message);
    let mut slices: Vec<_> = record.slices().into_iter().map(IoSlice::new).collect();
    let mut left = slices.as_mut_slice();
    while !left.is_empty() {
        match stream.write_vectored(left).await? {
            0 => return Err(ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut left, written),
        }
        progress.note();
    }
    Ok(())
}
