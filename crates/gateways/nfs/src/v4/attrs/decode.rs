//! Decodes the attributes that a client sets.

use gateway::{Nanos, SetAttr, SetTime};
use nfs4_state::Status;
use onc_rpc::xdr::Decoder;

use super::{Attribute, Bitmap};
use crate::v4::failure::{Result, ensure, fail};
use crate::v4::wire::{OPAQUE_MAX, UNLIMITED, Wire};

const MODE_BITS: u32 = 0o7777;
const NANOS_PER_SECOND: u32 = 1_000_000_000;

/// The `fattr4` of SETATTR, CREATE or OPEN.
#[derive(Clone, Copy, Default)]
pub(crate) struct Changes {
    pub which: Bitmap,
    pub set: SetAttr,
}

impl Changes {
    pub fn decode(input: &mut Decoder<'_>) -> Result<Changes> {
        let (which, mut values) = (Bitmap::decode(input)?, Decoder::new(input.opaque(UNLIMITED)?));
        ensure(which.is_within(Bitmap::SUPPORTED), Status::AttrNotSupp)?;
        let mut set = SetAttr::default();
        for attribute in which.attributes() {
            match attribute {
                Attribute::Size => set.size = Some(values.u64()?),
                Attribute::Mode => set.mode = Some(values.u32()? & MODE_BITS),
                Attribute::Owner => set.uid = Some(numeric_id(&mut values)?),
                Attribute::OwnerGroup => set.gid = Some(numeric_id(&mut values)?),
                Attribute::TimeAccessSet => set.atime = Some(time(&mut values)?),
                Attribute::TimeModifySet => set.mtime = Some(time(&mut values)?),
                _ => return fail(Status::Inval),
            }
        }
        ensure(values.rest().is_empty(), Status::BadXdr)?;
        ensure(set.size.is_none_or(|size| size <= types::FILE_SIZE_MAX), Status::FBig)?;
        Ok(Changes { which, set })
    }
}

/// The gateway has no list of users, so it accepts only numbers (RFC 8881, section 5.9).
fn numeric_id(input: &mut Decoder<'_>) -> Result<u32> {
    let id = str::from_utf8(input.opaque(OPAQUE_MAX)?).ok().and_then(|text| text.parse().ok());
    Ok(id.filter(|id| *id != u32::MAX).ok_or(Status::BadOwner)?)
}

fn time(input: &mut Decoder<'_>) -> Result<SetTime> {
    let Some((seconds, nanos)) = input.optional(|input| Ok((input.i64()?, input.u32()?)))? else {
        return Ok(SetTime::Now);
    };
    ensure(nanos < NANOS_PER_SECOND, Status::Inval)?;
    Ok(SetTime::To(Nanos::from_parts(seconds, nanos)))
}
