//! A bounded codec for XDR (RFC 4506), the encoding of ONC RPC and NFS.
//!
//! Every item is big-endian and padded to a multiple of four bytes. Decoding borrows from the input, and every item of
//! variable length needs a limit, so a length field cannot cause a large allocation.
//!
//! | module | has |
//! |---|---|
//! | `decoder` | reading items from untrusted bytes |
//! | `encoder` | writing items, without copying file data |
//! | `fuzz` | seeded corruption of messages, for the tests of parsers |

mod decoder;
mod encoder;
pub mod fuzz;

pub use decoder::{DecodeError, Decoder};
pub use encoder::{Encoder, Placeholder};

/// The size of every item is a multiple of this many bytes.
pub const UNIT: usize = 4;

/// The number of zero bytes that follow `len` bytes of opaque data.
const fn padding(len: usize) -> usize {
    len.wrapping_neg() % UNIT
}

/// The encoded size of a string or variable-length opaque item of `len` bytes.
pub const fn opaque_size(len: usize) -> usize {
    UNIT + len + padding(len)
}

#[cfg(test)]
mod tests;
