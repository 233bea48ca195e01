//! The header of a FUSE request (`fuse_in_header`).

use std::ops::Range;

use namespace::Cred;
use types::Ino;
use vfs::Ctx;

use super::wire::{Fields, HEADER_LEN, Malformed};

/// A parsed `fuse_in_header`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    /// The total length of the request in bytes.
    len: u32,
    pub(super) opcode: u32,
    /// The request ID as it was received, including the resend bit. The reply must carry the same value.
    pub(super) unique: u64,
    pub(super) node: Ino,
    pub(super) uid: u32,
    gid: u32,
    /// The ID of the calling thread, or 0 if it is not visible in the mount's PID namespace.
    pub(super) pid: u32,
    /// Whether an earlier engine had already read this request.
    pub(super) resent: bool,
    /// The length of the extensions at the end of the request. None are negotiated, so they are skipped.
    extensions: usize,
}

impl Header {
    pub(super) fn parse(bytes: &[u8]) -> Result<Header, Malformed> {
        let mut fields = Fields(bytes);
        let (len, opcode, unique) = (fields.u32()?, fields.u32()?, fields.u64()?);
        let header = Header {
            len,
            opcode,
            unique,
            resent: unique & fuse_mount::RESENT != 0,
            node: Ino(fields.u64()?),
            uid: fields.u32()?,
            gid: fields.u32()?,
            pid: fields.u32()?,
            extensions: 8 * usize::from(fields.u16()?),
        };
        fields.skip::<2>()?;
        Ok(header)
    }

    /// Returns the byte range of the request's body, after checking the declared length against the `received` bytes.
    pub(super) fn body(&self, received: usize) -> Result<Range<usize>, Malformed> {
        let length = Malformed::Length { said: u64::from(self.len), came: received as u64 };
        if self.len as usize != received {
            return Err(length);
        }
        match received.checked_sub(self.extensions) {
            Some(end) if end >= HEADER_LEN => Ok(HEADER_LEN..end),
            _ => Err(Malformed::Length { said: self.extensions as u64, came: received as u64 }),
        }
    }

    /// The request ID without the resend bit.
    pub(super) fn request(&self) -> u64 {
        self.unique & !fuse_mount::RESENT
    }

    pub(super) fn ctx(&self) -> Ctx {
        let cred = Cred { uid: self.uid, gid: self.gid };
        Ctx { cred, pid: self.pid, unique: self.request(), resent: self.resent }
    }
}
