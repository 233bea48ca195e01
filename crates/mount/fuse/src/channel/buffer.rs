//! Buffers that requests are read into.

use std::os::fd::{AsRawFd, BorrowedFd};

use super::wire::{HEADER_LEN, WRITE_LEN};

/// The size of the headers before the data of a WRITE. The rest of a request is read into a separate allocation, so
/// that write data can be passed on without a copy.
pub(super) const HEAD: usize = HEADER_LEN + WRITE_LEN;

/// Write data of at least this size is passed on in its receive buffer. Smaller data is copied, and the buffer is
/// reused.
const HANDED_ON: usize = 128 << 10;

const PAGE: usize = 4096;

/// The request headers, aligned so that they lie within one page, because the kernel copies page by page.
#[repr(align(128))]
struct Head([u8; HEAD]);

/// The receive buffer for one request. All its pages are faulted in beforehand. If the process is killed, a page
/// fault during the kernel's copy would fail the request with `EIO` (docs/design/takeover.md).
pub(super) struct Buffer {
    head: Head,
    tail: Vec<u8>,
    tail_max: usize,
    joined: Vec<u8>,
    received: usize,
}

impl Buffer {
    /// Creates a buffer for WRITE requests of up to `max_write` bytes.
    pub(super) fn new(max_write: u32) -> Buffer {
        let tail_max = (max_write as usize).max(16 << 10);
        Buffer { head: Head([0; HEAD]), tail: Vec::new(), tail_max, joined: Vec::new(), received: 0 }
    }

    /// Waits for the next request. See read(2), and fuse(4) for what the errors mean.
    pub(super) fn read(&mut self, device: BorrowedFd<'_>) -> Result<(), rustix::io::Errno> {
        self.tail.clear();
        if self.tail.capacity() < self.tail_max {
            self.tail = fresh(self.tail_max);
        }
        let parts = [
            libc::iovec { iov_base: self.head.0.as_mut_ptr().cast(), iov_len: HEAD },
            libc::iovec { iov_base: self.tail.as_mut_ptr().cast(), iov_len: self.tail_max },
        ];
        // SAFETY: both iovecs point into `self`, which is mutably borrowed for the call: an array of HEAD bytes, and
        // a vector with a capacity of at least `tail_max`. The kernel only writes to them.
        #[allow(unsafe_code)]
        let received = unsafe { libc::readv(device.as_raw_fd(), parts.as_ptr(), parts.len() as i32) };
        let Ok(received) = usize::try_from(received) else {
            let error = std::io::Error::last_os_error();
            return Err(rustix::io::Errno::from_io_error(&error).unwrap_or(rustix::io::Errno::IO));
        };
        self.received = received;
        let behind = received.saturating_sub(HEAD).min(self.tail_max);
        // SAFETY: the kernel fills the iovecs in order, so the first `behind` bytes of the vector are initialized.
        // That length is within its capacity.
        #[allow(unsafe_code)]
        unsafe {
            self.tail.set_len(behind);
        }
        Ok(())
    }

    /// Copies in a request that was read into a request slot.
    pub(super) fn fill(&mut self, request: &[u8]) {
        let (head, tail) = request.split_at(request.len().min(HEAD));
        self.head.0[..head.len()].copy_from_slice(head);
        self.tail.clear();
        self.tail.extend_from_slice(tail);
        self.received = request.len();
    }

    /// The length of the current request in bytes.
    pub(super) fn received(&self) -> usize {
        self.received
    }

    /// The start of the request, up to where the data of a WRITE would begin.
    pub(super) fn head(&self) -> &[u8] {
        &self.head.0[..self.received.min(HEAD)]
    }

    /// The whole request as one slice. This copies it if it is longer than the headers.
    pub(super) fn whole(&mut self) -> &[u8] {
        if self.received <= HEAD {
            return self.head();
        }
        self.joined.clear();
        self.joined.extend_from_slice(&self.head.0);
        self.joined.extend_from_slice(&self.tail);
        &self.joined
    }

    /// Takes the data of a WRITE request out of the buffer.
    pub(super) fn take_data(&mut self) -> Vec<u8> {
        if self.tail.len() >= HANDED_ON { std::mem::take(&mut self.tail) } else { self.tail.clone() }
    }
}

/// Allocates `bytes` of capacity, and writes to each page so that all pages are present.
fn fresh(bytes: usize) -> Vec<u8> {
    let mut memory = Vec::with_capacity(bytes);
    let room = memory.spare_capacity_mut();
    room.chunks_mut(PAGE).for_each(|page| _ = page[0].write(0));
    // If the allocation is not page-aligned, the loop above may miss its last page.
    room.last_mut().map(|last| last.write(0));
    memory
}

#[cfg(test)]
mod tests {
    use super::{Buffer, HANDED_ON, HEAD};
    use std::os::fd::AsFd;

    fn read(buffer: &mut Buffer, bytes: &[u8]) {
        let (reader, writer) = std::os::unix::net::UnixDatagram::pair().expect("a pair");
        writer.send(bytes).expect("sent");
        buffer.read(reader.as_fd()).expect("read");
    }

    #[test]
    fn a_request_is_whole_wherever_its_parts_landed() {
        let mut buffer = Buffer::new(4096);
        for len in [0, 1, HEAD - 1, HEAD, HEAD + 1, 9000] {
            let bytes: Vec<u8> = (0..len).map(|at| at as u8).collect();
            read(&mut buffer, &bytes);
            assert_eq!(buffer.received(), len);
            assert_eq!(buffer.head(), &bytes[..len.min(HEAD)]);
            assert_eq!(buffer.whole(), bytes);
            assert_eq!(buffer.take_data(), bytes[len.min(HEAD)..]);
        }
    }

    #[test]
    fn much_data_is_handed_on_without_a_copy_and_little_leaves_the_buffer() {
        let mut buffer = Buffer::new(HANDED_ON as u32);
        read(&mut buffer, &vec![1; HEAD + HANDED_ON - 1]);
        let place = buffer.tail.as_ptr();
        let data = buffer.take_data();
        assert_ne!(data.as_ptr(), place);
        read(&mut buffer, &vec![2; HEAD + HANDED_ON]);
        let place = buffer.tail.as_ptr();
        let data = buffer.take_data();
        assert_eq!((data.as_ptr(), data.len()), (place, HANDED_ON));
        read(&mut buffer, &[3; HEAD + 5]);
        assert_eq!((buffer.take_data(), data[0]), (vec![3; 5], 2));
    }
}
