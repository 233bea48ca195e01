//! The wire encoding of store errors: a code and a few numbers. What the caller knows, such as the fragment's id, is left out.

use device::IoError;
use prost::Message;
use store::{DeleteError, ListError, PutError, ReadError};
use types::{Epoch, Errno, FragmentId};

/// Error codes. A number is never reused.
const NO_SPACE: u32 = 1;
const CONFLICT: u32 = 2;
const PUT_DAMAGED: u32 = 3;
const STALE_EPOCH: u32 = 4;
const NOT_FOUND: u32 = 5;
const READ_DAMAGED: u32 = 6;
const OUT_OF_RANGE: u32 = 7;
const IO_FAILED: u32 = 16;
const IO_MISFIT: u32 = 17;
const IO_GONE: u32 = 18;

/// Disk operations, by number.
const OPS: [&str; 4] = ["operation", "read", "write", "flush"];

/// An encoded error.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Failure {
    #[prost(uint32, tag = "1")]
    code: u32,
    #[prost(uint64, tag = "2")]
    a: u64,
    #[prost(uint64, tag = "3")]
    b: u64,
    #[prost(uint32, tag = "4")]
    op: u32,
    #[prost(int32, tag = "5")]
    errno: i32,
    /// Whether the caller has no session on the volume. The error code is then one that release 0.1 does not retry.
    #[prost(bool, tag = "6")]
    is_denied: bool,
}

impl Failure {
    fn of(code: u32, a: u64, b: u64) -> Failure {
        Failure { code, a, b, op: 0, errno: 0, is_denied: false }
    }

    /// Describes the error for logs.
    pub(crate) fn describe(&self) -> String {
        match self.code {
            NO_SPACE => "the disk is full".into(),
            CONFLICT if self.is_denied => PutError::Denied.to_string(),
            CONFLICT => "the fragment exists with other content".into(),
            PUT_DAMAGED => "the data was corrupted in transit".into(),
            STALE_EPOCH => {
                format!("epoch {} of the placement group is outdated; it is now {}", self.a, self.b)
            }
            NOT_FOUND => "the fragment is not on the disk".into(),
            READ_DAMAGED => format!("block {} of the fragment is corrupt", self.a),
            OUT_OF_RANGE => "the range is outside the fragment".into(),
            IO_FAILED | IO_MISFIT | IO_GONE => self.clone().io().to_string(),
            code => format!("error code {code}"),
        }
    }

    /// Decodes the error of a put of this fragment.
    pub(crate) fn put(self, id: FragmentId) -> PutError {
        match self.code {
            NO_SPACE => PutError::NoSpace(self.a as u32),
            CONFLICT if self.is_denied => PutError::Denied,
            CONFLICT => PutError::Conflict(id),
            PUT_DAMAGED => PutError::Damaged(id),
            STALE_EPOCH => PutError::StaleEpoch { sent: Epoch(self.a as u32), current: Epoch(self.b as u32) },
            _ => PutError::Io(self.io()),
        }
    }

    /// Decodes the error of a read of this fragment.
    pub(crate) fn read(self, id: FragmentId) -> ReadError {
        match self.code {
            NOT_FOUND => ReadError::NotFound(id),
            READ_DAMAGED => ReadError::Damaged { id, block: self.a as u32, at: self.b },
            OUT_OF_RANGE => ReadError::OutOfRange(id),
            _ => ReadError::Io(self.io()),
        }
    }

    /// Decodes the error of a delete.
    pub(crate) fn delete(self) -> DeleteError {
        match self.code {
            STALE_EPOCH => {
                DeleteError::StaleEpoch { sent: Epoch(self.a as u32), current: Epoch(self.b as u32) }
            }
            _ => DeleteError::Io(self.io()),
        }
    }

    /// Decodes an I/O error. An unknown code counts as a disk that is gone.
    pub(crate) fn io(self) -> IoError {
        match self.code {
            IO_FAILED => IoError::Failed {
                op: OPS.get(self.op as usize).copied().unwrap_or(OPS[0]),
                at: self.a,
                len: self.b,
                errno: Errno(self.errno),
            },
            IO_MISFIT => IoError::Misfit { at: self.a, len: self.b },
            _ => IoError::Gone,
        }
    }
}

impl From<IoError> for Failure {
    fn from(error: IoError) -> Failure {
        match error {
            IoError::Failed { op, at, len, errno } => {
                let op = OPS.iter().position(|name| *name == op).unwrap_or(0) as u32;
                Failure { op, errno: errno.0, ..Failure::of(IO_FAILED, at, len) }
            }
            IoError::Misfit { at, len } => Failure::of(IO_MISFIT, at, len),
            IoError::Gone => Failure::of(IO_GONE, 0, 0),
        }
    }
}

impl From<PutError> for Failure {
    fn from(error: PutError) -> Failure {
        match error {
            PutError::NoSpace(bytes) => Failure::of(NO_SPACE, bytes.into(), 0),
            PutError::Conflict(_) => Failure::of(CONFLICT, 0, 0),
            PutError::Denied => Failure { is_denied: true, ..Failure::of(CONFLICT, 0, 0) },
            PutError::Damaged(_) => Failure::of(PUT_DAMAGED, 0, 0),
            PutError::StaleEpoch { sent, current } => {
                Failure::of(STALE_EPOCH, sent.0.into(), current.0.into())
            }
            PutError::Io(error) => error.into(),
        }
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Failure {
        match error {
            ReadError::NotFound(_) => Failure::of(NOT_FOUND, 0, 0),
            ReadError::Damaged { block, at, .. } => Failure::of(READ_DAMAGED, block.into(), at),
            ReadError::OutOfRange(_) => Failure::of(OUT_OF_RANGE, 0, 0),
            ReadError::Io(error) => error.into(),
        }
    }
}

impl From<ListError> for Failure {
    fn from(ListError::Io(error): ListError) -> Failure {
        error.into()
    }
}

impl From<DeleteError> for Failure {
    fn from(error: DeleteError) -> Failure {
        match error {
            DeleteError::StaleEpoch { sent, current } => {
                Failure::of(STALE_EPOCH, sent.0.into(), current.0.into())
            }
            DeleteError::Io(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Failure;
    use device::IoError;
    use prost::Message;
    use store::{DeleteError, PutError, ReadError};
    use types::{Epoch, Errno, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, SessionId, VolumeId};

    fn sent(failure: Failure) -> Failure {
        Failure::decode(failure.encode_to_vec().as_slice()).expect("its own bytes")
    }

    #[test]
    fn every_error_arrives_as_it_was() {
        let extent = ExtentId { volume: VolumeId(1), session: SessionId(2), counter: 3 };
        let id =
            FragmentId { group: GroupId(4), extent, layout: LayoutId(0), index: 1, kind: FragmentKind::Data };
        let io = [
            IoError::Failed { op: "write", at: 1 << 40, len: 4096, errno: Errno::EIO },
            IoError::Misfit { at: 1, len: 2 },
            IoError::Gone,
        ];
        let mut puts = vec![
            PutError::NoSpace(1 << 20),
            PutError::Conflict(id),
            PutError::Damaged(id),
            PutError::Denied,
            PutError::StaleEpoch { sent: Epoch(3), current: Epoch(9) },
        ];
        puts.extend(io.clone().map(PutError::Io));
        for put in puts {
            assert_eq!(sent(put.clone().into()).put(id), put);
        }
        for delete in
            [DeleteError::StaleEpoch { sent: Epoch(3), current: Epoch(9) }, DeleteError::Io(IoError::Gone)]
        {
            assert_eq!(sent(delete.clone().into()).delete(), delete);
        }
        let mut reads = vec![
            ReadError::NotFound(id),
            ReadError::Damaged { id, block: 7, at: 1 << 33 },
            ReadError::OutOfRange(id),
        ];
        reads.extend(io.map(ReadError::Io));
        for read in reads {
            assert_eq!(sent(read.clone().into()).read(id), read);
        }
    }
}
