//! The arguments of the procedures (RFC 1813, section 3.3).

use gateway::{CreateMode, NewKind, SetAttr, Stability};
use namespace::limits::SYMLINK_MAX;
use onc_rpc::PAYLOAD_MAX;
use onc_rpc::xdr::{DecodeError, Decoder};

use crate::v3::attributes::{NF3BLK, NF3CHR, NF3FIFO, NF3SOCK, Time, decode_sattr};
use crate::v3::listing::Page;
use crate::v3::procedure::Procedure;
use crate::{Device, Status};

const HANDLE_MAX: usize = 64;

/// Far above the limits for names and symbolic links, so that a long one gets `NAMETOOLONG` instead of an RPC error.
const TEXT_MAX: usize = 64 << 10;

/// An upper bound for the results without file data, directory entries or the target of a link.
const FIXED_RESULTS_MAX: usize = 512;

pub(crate) const UNSTABLE: u32 = 0;
const DATA_SYNC: u32 = 1;
pub(crate) const FILE_SYNC: u32 = 2;

pub(crate) const UNCHECKED: u32 = 0;
pub(crate) const GUARDED: u32 = 1;
pub(crate) const EXCLUSIVE: u32 = 2;

/// The arguments after the file handle with which every call starts.
pub(crate) enum Request<'a> {
    GetAttr,
    SetAttr { set: SetAttr, expected_ctime: Option<Time> },
    Lookup { name: &'a [u8] },
    Access { wanted: u32 },
    ReadLink,
    Read { offset: u64, count: u32 },
    Write { offset: u64, data: &'a [u8], stability: Stability },
    Create { name: &'a [u8], how: CreateMode },
    Make { name: &'a [u8], set: SetAttr, kind: NewKind },
    Remove { name: &'a [u8] },
    Rmdir { name: &'a [u8] },
    Rename { name: &'a [u8], to: Destination<'a> },
    Link { to: Destination<'a> },
    List(Page),
    FsStat,
    FsInfo,
    PathConf,
    Commit,
    // Well-formed, but impossible for any file.
    Invalid(Status),
}

/// The new name in RENAME or LINK.
pub(crate) struct Destination<'a> {
    pub directory: &'a [u8],
    pub name: &'a [u8],
}

impl<'a> Request<'a> {
    /// Returns the file handle and the other arguments.
    pub fn decode(procedure: Procedure, input: &mut Decoder<'a>) -> Result<(&'a [u8], Self), DecodeError> {
        let handle = input.opaque(HANDLE_MAX)?;
        let request = match procedure {
            Procedure::GetAttr => Self::GetAttr,
            Procedure::SetAttr => {
                Self::SetAttr { set: decode_sattr(input)?, expected_ctime: input.optional(Time::decode)? }
            }
            Procedure::Lookup => Self::Lookup { name: text(input)? },
            Procedure::Access => Self::Access { wanted: input.u32()? },
            Procedure::ReadLink => Self::ReadLink,
            Procedure::Read => {
                Self::Read { offset: input.u64()?, count: input.u32()?.min(PAYLOAD_MAX as u32) }
            }
            Procedure::Write => write(input)?,
            Procedure::Create => Self::Create { name: text(input)?, how: create_mode(input)? },
            Procedure::Mkdir => {
                Self::Make { name: text(input)?, set: decode_sattr(input)?, kind: NewKind::Directory }
            }
            Procedure::Symlink => Self::Make {
                name: text(input)?,
                set: decode_sattr(input)?,
                kind: NewKind::Symlink(text(input)?.to_vec()),
            },
            Procedure::Mknod => mknod(input)?,
            Procedure::Remove => Self::Remove { name: text(input)? },
            Procedure::Rmdir => Self::Rmdir { name: text(input)? },
            Procedure::Rename => Self::Rename { name: text(input)?, to: destination(input)? },
            Procedure::Link => Self::Link { to: destination(input)? },
            Procedure::ReadDir => Self::List(Page::decode(input, false)?),
            Procedure::ReadDirPlus => Self::List(Page::decode(input, true)?),
            Procedure::FsStat => Self::FsStat,
            Procedure::FsInfo => Self::FsInfo,
            Procedure::PathConf => Self::PathConf,
            Procedure::Commit => {
                // The whole file is committed.
                let (_offset, _count) = (input.u64()?, input.u32()?);
                Self::Commit
            }
        };
        Ok((handle, request))
    }

    /// An upper bound for the size of the results.
    pub fn results_max(&self) -> usize {
        let variable = match self {
            Self::Read { count, .. } => *count as usize,
            Self::List(page) => page.size,
            Self::ReadLink => SYMLINK_MAX,
            _ => 0,
        };
        FIXED_RESULTS_MAX + variable
    }
}

fn text<'a>(input: &mut Decoder<'a>) -> Result<&'a [u8], DecodeError> {
    input.opaque(TEXT_MAX)
}

fn destination<'a>(input: &mut Decoder<'a>) -> Result<Destination<'a>, DecodeError> {
    Ok(Destination { directory: input.opaque(HANDLE_MAX)?, name: text(input)? })
}

fn write<'a>(input: &mut Decoder<'a>) -> Result<Request<'a>, DecodeError> {
    let (offset, count) = (input.u64()?, input.u32()?);
    let stability = match input.u32()? {
        UNSTABLE => Stability::Unstable,
        DATA_SYNC | FILE_SYNC => Stability::Durable,
        other => return Err(DecodeError::Undefined(other)),
    };
    let data = input.opaque(PAYLOAD_MAX)?.get(..count as usize).ok_or(DecodeError::Truncated)?;
    Ok(Request::Write { offset, data, stability })
}

fn create_mode(input: &mut Decoder<'_>) -> Result<CreateMode, DecodeError> {
    match input.u32()? {
        UNCHECKED => decode_sattr(input).map(CreateMode::Unchecked),
        GUARDED => decode_sattr(input).map(CreateMode::Guarded),
        EXCLUSIVE => Ok(CreateMode::Exclusive(input.fixed()?, SetAttr::default())),
        other => Err(DecodeError::Undefined(other)),
    }
}

fn mknod<'a>(input: &mut Decoder<'a>) -> Result<Request<'a>, DecodeError> {
    let name = text(input)?;
    let rdev = |input: &mut Decoder<'_>| Ok(Device { major: input.u32()?, minor: input.u32()? }.to_rdev());
    let (set, kind) = match input.u32()? {
        NF3BLK => (decode_sattr(input)?, rdev(input)?.map(NewKind::BlockDevice)),
        NF3CHR => (decode_sattr(input)?, rdev(input)?.map(NewKind::CharDevice)),
        NF3SOCK => (decode_sattr(input)?, Some(NewKind::Socket)),
        NF3FIFO => (decode_sattr(input)?, Some(NewKind::Fifo)),
        _ => return Ok(Request::Invalid(Status::BADTYPE)),
    };
    Ok(kind.map_or(Request::Invalid(Status::INVAL), |kind| Request::Make { name, set, kind }))
}
