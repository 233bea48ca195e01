//! The encoding of attributes and times (RFC 1813, section 2.6).

use gateway::{Attr, FileKind, Nanos, SetAttr, SetTime, Volume};
use onc_rpc::xdr::{DecodeError, Decoder, Encoder};

use crate::Device;

pub(crate) const NF3REG: u32 = 1;
pub(crate) const NF3DIR: u32 = 2;
pub(crate) const NF3BLK: u32 = 3;
pub(crate) const NF3CHR: u32 = 4;
pub(crate) const NF3LNK: u32 = 5;
pub(crate) const NF3SOCK: u32 = 6;
pub(crate) const NF3FIFO: u32 = 7;

/// The encoded size of `fattr3`.
pub(crate) const FATTR_SIZE: usize = 84;

const DONT_CHANGE: u32 = 0;
const SET_TO_SERVER_TIME: u32 = 1;
const SET_TO_CLIENT_TIME: u32 = 2;

const MODE_BITS: u32 = 0o7777;

/// `nfstime3`, which covers the years 1970 to 2106.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Time {
    seconds: u32,
    nanoseconds: u32,
}

impl Time {
    pub fn decode(input: &mut Decoder<'_>) -> Result<Time, DecodeError> {
        Ok(Time { seconds: input.u32()?, nanoseconds: input.u32()? })
    }

    pub fn clamped(time: Nanos) -> Time {
        Time { seconds: time.secs().clamp(0, u32::MAX.into()) as u32, nanoseconds: time.subsec_nanos() }
    }
}

/// Writes the structures that contain attributes.
pub(crate) trait EncodeAttributes {
    /// Writes `fattr3`.
    fn fattr(&mut self, volume: &Volume, attr: &Attr) -> &mut Self;

    /// Writes `post_op_attr`.
    fn post_op(&mut self, volume: &Volume, attr: Option<&Attr>) -> &mut Self;

    /// Writes `wcc_data` without the attributes from before the operation. Another node can change the file between
    /// their reading and the operation, and the client would then keep a stale cache.
    fn wcc(&mut self, volume: &Volume, after: Option<&Attr>) -> &mut Self;
}

impl EncodeAttributes for Encoder {
    fn fattr(&mut self, volume: &Volume, attr: &Attr) -> &mut Self {
        let (device, fsid) = (Device::from_rdev(attr.rdev), volume.id().0.into());
        self.u32(file_type(attr.kind)).u32(attr.mode).u32(attr.nlink).u32(attr.uid).u32(attr.gid);
        self.u64(attr.size).u64(attr.allocated).u32(device.major).u32(device.minor).u64(fsid).u64(attr.ino.0);
        for time in [attr.atime, attr.mtime, attr.ctime].map(Time::clamped) {
            self.u32(time.seconds).u32(time.nanoseconds);
        }
        self
    }

    fn post_op(&mut self, volume: &Volume, attr: Option<&Attr>) -> &mut Self {
        match attr {
            Some(attr) => self.bool(true).fattr(volume, attr),
            None => self.bool(false),
        }
    }

    fn wcc(&mut self, volume: &Volume, after: Option<&Attr>) -> &mut Self {
        self.bool(false).post_op(volume, after)
    }
}

fn file_type(kind: FileKind) -> u32 {
    match kind {
        FileKind::File => NF3REG,
        FileKind::Directory => NF3DIR,
        FileKind::BlockDevice => NF3BLK,
        FileKind::CharDevice => NF3CHR,
        FileKind::Symlink => NF3LNK,
        FileKind::Socket => NF3SOCK,
        FileKind::Fifo => NF3FIFO,
    }
}

/// Reads `sattr3`. An ID of -1 changes nothing, as in chown(2).
pub(crate) fn decode_sattr(input: &mut Decoder<'_>) -> Result<SetAttr, DecodeError> {
    Ok(SetAttr {
        mode: input.optional(Decoder::u32)?.map(|mode| mode & MODE_BITS),
        uid: input.optional(Decoder::u32)?.filter(|uid| *uid != u32::MAX),
        gid: input.optional(Decoder::u32)?.filter(|gid| *gid != u32::MAX),
        size: input.optional(Decoder::u64)?,
        atime: decode_set_time(input)?,
        mtime: decode_set_time(input)?,
    })
}

fn decode_set_time(input: &mut Decoder<'_>) -> Result<Option<SetTime>, DecodeError> {
    match input.u32()? {
        DONT_CHANGE => Ok(None),
        SET_TO_SERVER_TIME => Ok(Some(SetTime::Now)),
        SET_TO_CLIENT_TIME => {
            let time = Time::decode(input)?;
            Ok(Some(SetTime::To(Nanos::from_parts(time.seconds.into(), time.nanoseconds))))
        }
        other => Err(DecodeError::Undefined(other)),
    }
}
