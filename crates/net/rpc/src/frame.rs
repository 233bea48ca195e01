//! The header of a frame. docs/FORMATS/rpc.md draws it.

use crate::message::{BULK_MAX, HEAD_MAX, RefusedCode};

/// The version of the protocol that this code has.
pub(crate) const VERSION: u16 = 1;

/// A bit in the first byte of a hello's head: the sender accepts request IDs. Release 0.1 sends no head and ignores ours.
pub(crate) const REQUEST_IDS: u8 = 1;

/// Another bit there: the sender answers requests for RDMA, though maybe with a refusal.
pub(crate) const RDMA_REQUESTS: u8 = 2;

/// Another bit there: the sender is of release 0.3 or later, so it can decode the answers of feature level 2.
pub(crate) const LEVEL_2: u8 = 4;

pub(crate) const HEADER_BYTES: usize = 28;

const MAGIC: [u8; 4] = *b"HFRP";

/// The longest head of a hello or a refusal.
pub(crate) const SHORT_HEAD_MAX: usize = 4096;

const BLOCK: usize = types::BLOCK as usize;

/// What a frame is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum What {
    /// The first frame of each side; `kind` is the version that it speaks.
    Hello,
    Call,
    Answer,
    /// `kind` is the code, the head says why.
    Refused,
    Ping,
    /// `call` is the request ID of the next call. Sent only to a server whose hello has [`REQUEST_IDS`].
    RequestId,
    /// Asks for an RDMA connection with the window `kind`. Sent only to a server whose hello has [`RDMA_REQUESTS`].
    RdmaRequest,
    /// The response to the request with the same `call`.
    RdmaOffer,
}

/// A header whose lengths are within their limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub what: What,
    pub kind: u16,
    pub call: u64,
    pub head: usize,
    pub bulk: usize,
}

/// Why bytes are not a valid frame.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("received data that is not a Holdfast RPC frame")]
    NoFrame,
    #[error("frame too large: {head} header bytes and {bulk} payload bytes")]
    TooLarge { head: u32, bulk: u32 },
    #[error("frame checksum mismatch")]
    Checksum,
}

impl Header {
    pub(crate) fn bare(what: What, kind: u16) -> Header {
        Header { what, kind, call: 0, head: 0, bulk: 0 }
    }

    /// The header's bytes, with the checksum over them and `head`.
    pub(crate) fn write(&self, head: &[u8]) -> [u8; HEADER_BYTES] {
        debug_assert_eq!(self.head, head.len());
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = match self.what {
            What::Hello => 1,
            What::Call => 2,
            What::Answer => 3,
            What::Refused => 4,
            What::Ping => 5,
            What::RequestId => 6,
            What::RdmaRequest => 7,
            What::RdmaOffer => 8,
        };
        bytes[6..8].copy_from_slice(&self.kind.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.call.to_le_bytes());
        bytes[16..20].copy_from_slice(&(self.head as u32).to_le_bytes());
        bytes[20..24].copy_from_slice(&(self.bulk as u32).to_le_bytes());
        let crc = checksum::crc32c_of([&bytes[..24], head]);
        bytes[24..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Parses a header. [`check`](Self::check) verifies the checksum later, once the head has arrived.
    pub(crate) fn read(bytes: &[u8; HEADER_BYTES]) -> Result<Header, FrameError> {
        let what = match bytes[4] {
            1 => What::Hello,
            2 => What::Call,
            3 => What::Answer,
            4 => What::Refused,
            5 => What::Ping,
            6 => What::RequestId,
            7 => What::RdmaRequest,
            8 => What::RdmaOffer,
            _ => return Err(FrameError::NoFrame),
        };
        if bytes[..4] != MAGIC || bytes[5] != 0 {
            return Err(FrameError::NoFrame);
        }
        let u32_at = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let (head, bulk) = (u32_at(16), u32_at(20));
        let (head_max, bulk_max) = match what {
            What::Call | What::Answer => (HEAD_MAX, BULK_MAX),
            What::Hello | What::Refused | What::RdmaOffer => (SHORT_HEAD_MAX, 0),
            What::Ping | What::RequestId | What::RdmaRequest => (0, 0),
        };
        if head as usize > head_max || bulk as usize > bulk_max {
            return Err(FrameError::TooLarge { head, bulk });
        }
        if !(bulk as usize).is_multiple_of(BLOCK) {
            return Err(FrameError::NoFrame);
        }
        let mut call = [0; 8];
        call.copy_from_slice(&bytes[8..16]);
        Ok(Header {
            what,
            kind: u16::from_le_bytes([bytes[6], bytes[7]]),
            call: u64::from_le_bytes(call),
            head: head as usize,
            bulk: bulk as usize,
        })
    }

    /// Whether header and head are as they were sent.
    pub(crate) fn check(bytes: &[u8; HEADER_BYTES], head: &[u8]) -> Result<(), FrameError> {
        let crc = checksum::crc32c_of([&bytes[..24], head]);
        if bytes[24..] == crc.to_le_bytes() { Ok(()) } else { Err(FrameError::Checksum) }
    }
}

pub(crate) fn code_to_wire(code: RefusedCode) -> u16 {
    match code {
        RefusedCode::NotAllowed => 1,
        RefusedCode::UnknownKind => 2,
        RefusedCode::Malformed => 3,
        RefusedCode::Busy => 4,
        RefusedCode::Failed => 5,
        RefusedCode::Elsewhere => 6,
    }
}

/// Decodes a refusal code. An unknown code from a newer release is treated as a generic failure.
pub(crate) fn code_from_wire(code: u16) -> RefusedCode {
    match code {
        1 => RefusedCode::NotAllowed,
        2 => RefusedCode::UnknownKind,
        3 => RefusedCode::Malformed,
        4 => RefusedCode::Busy,
        6 => RefusedCode::Elsewhere,
        _ => RefusedCode::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::{FrameError, HEADER_BYTES, Header, What, code_from_wire, code_to_wire};
    use crate::message::{BULK_MAX, HEAD_MAX, RefusedCode};
    use proptest::prelude::*;

    /// What a reader does with bytes: a frame's header and head, or nothing if they end too early.
    fn read(bytes: &[u8]) -> Result<Option<(Header, Vec<u8>)>, FrameError> {
        let Some((first, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let header = Header::read(first)?;
        let Some(head) = rest.get(..header.head) else { return Ok(None) };
        Header::check(first, head)?;
        Ok(Some((header, head.to_vec())))
    }

    fn frame(what: What, kind: u16, call: u64, head: &[u8], bulk: usize) -> (Header, Vec<u8>) {
        let header = Header { what, kind, call, head: head.len(), bulk };
        (header, [&header.write(head)[..], head].concat())
    }

    #[test]
    fn the_bytes_are_those_of_version_1() {
        let (_, bytes) = frame(What::Call, 0x0102, 0x0304_0506_0708_090a, b"head", 8192);
        let fixture = [
            b'H', b'F', b'R', b'P', 2, 0, 2, 1, 10, 9, 8, 7, 6, 5, 4, 3, 4, 0, 0, 0, 0, 0x20, 0,
            0, // then the checksum
        ];
        assert_eq!(bytes[..24], fixture);
        assert_eq!(bytes[24..28], FIXTURE_CRC.to_le_bytes());
        assert_eq!(&bytes[28..], b"head");
    }

    /// CRC-32C of the fixture and `head`.
    const FIXTURE_CRC: u32 = 0x7c79_45cf;

    #[test]
    fn the_largest_frame_is_read_and_no_larger_one() {
        let largest = Header { what: What::Answer, kind: 0, call: 1, head: HEAD_MAX, bulk: BULK_MAX };
        let bytes = largest.write(&vec![0; HEAD_MAX]);
        assert_eq!(Header::read(&bytes), Ok(largest));
        for (at, len) in [(16, HEAD_MAX + 1), (20, BULK_MAX + 4096), (16, u32::MAX as usize)] {
            let mut bytes = bytes;
            bytes[at..at + 4].copy_from_slice(&(len as u32).to_le_bytes());
            assert!(matches!(Header::read(&bytes), Err(FrameError::TooLarge { .. })), "{len} at {at}");
        }
    }

    #[test]
    fn codes_go_there_and_back() {
        for code in [
            RefusedCode::NotAllowed,
            RefusedCode::UnknownKind,
            RefusedCode::Malformed,
            RefusedCode::Busy,
            RefusedCode::Failed,
            RefusedCode::Elsewhere,
        ] {
            assert_eq!(code_from_wire(code_to_wire(code)), code);
        }
    }

    proptest! {
        #[test]
        fn noise_is_no_frame(bytes in proptest::collection::vec(any::<u8>(), 0..200), magic: bool) {
            let mut bytes = bytes;
            if magic && bytes.len() > 5 {
                bytes[..4].copy_from_slice(b"HFRP");
                bytes[4] = bytes[4] % 8 + 1;
                bytes[5] = 0;
            }
            prop_assert!(!matches!(read(&bytes), Ok(Some(_))));
        }

        #[test]
        fn a_frame_is_read_as_it_was_written_and_each_flipped_bit_is_noticed(
            kind: u16, call: u64, head in proptest::collection::vec(any::<u8>(), 0..100), blocks in 0..272usize, bit: prop::sample::Index,
        ) {
            let (header, mut bytes) = frame(What::Call, kind, call, &head, blocks * 4096);
            prop_assert_eq!(read(&bytes), Ok(Some((header, head))));
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(!matches!(read(&bytes), Ok(Some(_))));
        }
    }
}
