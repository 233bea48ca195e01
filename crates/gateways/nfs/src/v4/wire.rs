//! The XDR of IDs and names.

use gateway::Stability;
use nfs4_state::{Channel, ClientId, DeviceId, Name, Revision, SessionId, StateId, Status};
use onc_rpc::xdr::{DecodeError, Decoder, Encoder};

use crate::v4::failure::{self, ensure};

/// `NFS4_OPAQUE_LIMIT`.
pub(crate) const OPAQUE_MAX: usize = 1024;

/// The limit of items that only the size of the request bounds.
pub(crate) const UNLIMITED: usize = usize::MAX;

/// A length that reaches to the end of the file, wherever that is.
pub(crate) const TO_END: u64 = u64::MAX;

/// A type that is both received and sent.
pub(crate) trait Wire: Sized {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError>;
    fn encode(&self, out: &mut Encoder);
}

/// Lets a [`Wire`] type take part in a chain of calls.
pub(crate) trait Put {
    fn put(&mut self, item: &impl Wire) -> &mut Self;
}

impl Put for Encoder {
    fn put(&mut self, item: &impl Wire) -> &mut Encoder {
        item.encode(self);
        self
    }
}

impl<T: Wire> Wire for Option<T> {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        input.optional(T::decode)
    }

    fn encode(&self, out: &mut Encoder) {
        out.bool(self.is_some());
        self.iter().for_each(|item| item.encode(out));
    }
}

impl Wire for ClientId {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        Ok(ClientId { boot: input.u32()?, number: input.u32()? })
    }

    fn encode(&self, out: &mut Encoder) {
        out.u32(self.boot).u32(self.number);
    }
}

impl Wire for Revision {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        Ok(Revision { boot: input.u32()?, number: input.u32()? })
    }

    fn encode(&self, out: &mut Encoder) {
        out.u32(self.boot).u32(self.number);
    }
}

impl Wire for SessionId {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        Ok(SessionId { client: ClientId::decode(input)?, number: input.u64()? })
    }

    fn encode(&self, out: &mut Encoder) {
        out.put(&self.client).u64(self.number);
    }
}

impl Wire for StateId {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        Ok(StateId { seqid: input.u32()?, client: ClientId::decode(input)?, number: input.u32()? })
    }

    fn encode(&self, out: &mut Encoder) {
        out.u32(self.seqid).put(&self.client).u32(self.number);
    }
}

/// `deviceid4`, of which only the first half is used.
impl Wire for DeviceId {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let (id, _zero) = (input.u64()?, input.u64()?);
        Ok(DeviceId(id))
    }

    fn encode(&self, out: &mut Encoder) {
        out.u64(self.0).u64(0);
    }
}

impl Wire for Channel {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let (_padding, request, reply, cached) = (input.u32()?, input.u32()?, input.u32()?, input.u32()?);
        let (operations, slots, _rdma) = (input.u32()?, input.u32()?, input.optional(Decoder::u32)?);
        Ok(Channel { request, reply, cached, operations, slots })
    }

    fn encode(&self, out: &mut Encoder) {
        out.u32(0)
            .u32(self.request)
            .u32(self.reply)
            .u32(self.cached)
            .u32(self.operations)
            .u32(self.slots)
            .u32s(&[]);
    }
}

const UNSTABLE: u32 = 0;
const DATA_SYNC: u32 = 1;
const FILE_SYNC: u32 = 2;

impl Wire for Stability {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        match input.u32()? {
            UNSTABLE => Ok(Stability::Unstable),
            DATA_SYNC | FILE_SYNC => Ok(Stability::Durable),
            other => Err(DecodeError::Undefined(other)),
        }
    }

    fn encode(&self, out: &mut Encoder) {
        out.u32(if *self == Stability::Durable { FILE_SYNC } else { UNSTABLE });
    }
}

/// Reads `state_owner4`. Its client ID is ignored, because the session names the client.
pub(crate) fn owner(input: &mut Decoder<'_>) -> Result<Name, DecodeError> {
    ClientId::decode(input)?;
    input.opaque(OPAQUE_MAX).map(Name::of)
}

/// Reads the name of a directory entry. It need not be UTF-8, because pods can create any name.
pub(crate) fn component<'a>(input: &mut Decoder<'a>) -> failure::Result<&'a [u8]> {
    let name = input.opaque(UNLIMITED)?;
    ensure(!name.is_empty(), Status::Inval)?;
    ensure(name.len() <= namespace::limits::NAME_MAX, Status::NameTooLong)?;
    ensure(
        !matches!(name, b"." | b"..") && !name.iter().any(|byte| matches!(byte, b'/' | 0)),
        Status::BadName,
    )?;
    Ok(name)
}
