//! Space allocation in the command journal's ring buffer.

use crate::layout::JOURNAL;

/// The offset of the ring's start, after the page that holds the journal's marks.
pub(crate) const RING_START: u64 = JOURNAL.0 + crate::layout::PAGE;
/// The exclusive end offset of the ring.
pub(crate) const RING_END: u64 = JOURNAL.0 + JOURNAL.1;
/// The size in bytes of the terminator that follows the last entry.
pub(crate) const END: u64 = 8;

/// A ring buffer whose entries run from `head` to `tail`, followed by a terminator. An entry is never split:
/// if it does not fit before the end, it goes at the start. `head` equals `tail` only when the ring is empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ring {
    pub(crate) head: u64,
    pub(crate) tail: u64,
}

impl Ring {
    /// Returns the offset at which an entry of `size` bytes can be written, if there is space. The space is
    /// not allocated until `tail` is advanced.
    pub(crate) fn place(&self, size: u64) -> Option<u64> {
        let needed = size + END;
        if self.tail < self.head {
            return (self.tail + needed <= self.head).then_some(self.tail);
        }
        if self.tail + needed <= RING_END {
            return Some(self.tail);
        }
        (RING_START + needed <= self.head).then_some(RING_START)
    }
}

#[cfg(test)]
mod tests {
    use super::{END, RING_END, RING_START, Ring};

    #[test]
    fn an_entry_never_wraps_and_never_reaches_the_head() {
        let (first, last) = (RING_START, RING_END);
        let place = |head, tail, size| Ring { head, tail }.place(size);
        assert_eq!(place(first, first, 100), Some(first));
        assert_eq!(place(first, last - 108, 100), Some(last - 108), "just before the end");
        assert_eq!(place(first, last - 107, 100), None, "the first entry is in its way");
        assert_eq!(place(first + 107, last - 100, 100), None);
        assert_eq!(place(first + 108, last - 100, 100), Some(first));
        assert_eq!(place(last - 100, last - 100, 100), Some(first), "an empty one");
        assert_eq!(place(first + 300, first + 100, 200 - END), Some(first + 100));
        assert_eq!(place(first + 300, first + 100, 201 - END), None, "head and tail would be one place");
    }
}
