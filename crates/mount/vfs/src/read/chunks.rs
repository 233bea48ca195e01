//! The result of a read, kept in the buffers in which the data arrived.

use device::Bytes;

/// Consecutive bytes of a file, in several buffers. An adapter that can reply from several buffers never copies them.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Chunks {
    chunks: Vec<Chunk>,
    len: usize,
}

#[derive(Clone, PartialEq, Debug)]
enum Chunk {
    /// A slice of a buffer that the disk, the network or a decoder has filled.
    Shared(Bytes),
    /// Holes, inline data and buffered writes.
    Owned(Vec<u8>),
}

impl Chunks {
    /// The number of bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The buffers, in order. None is empty.
    pub fn slices(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.chunks.iter().map(|chunk| match chunk {
            Chunk::Shared(bytes) => &bytes[..],
            Chunk::Owned(bytes) => &bytes[..],
        })
    }

    /// The buffers that were allocated zero-filled. This process may never have touched their pages.
    pub fn allocated_mut(&mut self) -> impl Iterator<Item = &mut [u8]> {
        self.chunks.iter_mut().filter_map(|chunk| match chunk {
            Chunk::Shared(_) => None,
            Chunk::Owned(bytes) => Some(&mut bytes[..]),
        })
    }

    /// The bytes in one buffer.
    pub fn into_vec(mut self) -> Vec<u8> {
        if let [Chunk::Owned(bytes)] = &mut self.chunks[..] {
            return std::mem::take(bytes);
        }
        let mut all = Vec::with_capacity(self.len);
        self.slices().for_each(|slice| all.extend_from_slice(slice));
        all
    }

    /// Appends a shared buffer.
    pub fn push(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.len += bytes.len();
            self.chunks.push(Chunk::Shared(bytes));
        }
    }

    /// Extends the data to `len` bytes in total. The added bytes start with `prefix`, and the rest are zeros.
    pub(crate) fn pad(&mut self, len: usize, prefix: &[u8]) {
        if len > self.len {
            let mut hole = vec![0; len - self.len];
            let shown = prefix.len().min(hole.len());
            hole[..shown].copy_from_slice(&prefix[..shown]);
            self.chunks.push(Chunk::Owned(hole));
            self.len = len;
        }
    }

    /// Truncates the bytes, or extends them with zeros.
    pub(crate) fn resized(mut self, len: usize) -> Chunks {
        if len < self.len {
            // Rare: the file was truncated during the read.
            let mut bytes = self.into_vec();
            bytes.truncate(len);
            return bytes.into();
        }
        self.pad(len, &[]);
        self
    }
}

impl From<Vec<u8>> for Chunks {
    fn from(bytes: Vec<u8>) -> Chunks {
        let len = bytes.len();
        Chunks { chunks: if len == 0 { Vec::new() } else { vec![Chunk::Owned(bytes)] }, len }
    }
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Chunks};

    #[test]
    fn shared_buffers_are_not_copied_and_holes_are_zeros() {
        let data = Bytes::from(vec![7; 3]);
        let mut chunks = Chunks::default();
        chunks.pad(3, &[1, 2]);
        chunks.push(data.clone());
        chunks.push(Bytes::new());
        chunks.pad(4, &[9]);
        assert_eq!(chunks.slices().nth(1).map(<[u8]>::as_ptr), Some(data.as_ptr()));
        assert_eq!((chunks.len(), chunks.slices().len()), (6, 2));
        assert_eq!(chunks.allocated_mut().count(), 1);
        assert_eq!(chunks.clone().resized(8).into_vec(), [1, 2, 0, 7, 7, 7, 0, 0]);
        assert_eq!(chunks.resized(4).into_vec(), [1, 2, 0, 7]);
    }
}
