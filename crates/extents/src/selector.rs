//! Chooses the copy that serves a read.

/// Why ranges are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// A reader waits for them.
    Random,
    /// They are read ahead of a stream.
    Stream,
}
