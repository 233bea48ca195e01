//! The key that a gateway shares with its data servers, and the file handles that it signs.

use gateway::{Gateway, Ino, VolumeId};
use nfs4_state::{ClientId, DeviceId, FileId};
use onc_rpc::xdr::{DecodeError, Decoder, Encoder};
use subtle::ConstantTimeEq;

use crate::v4::wire::{Put, Wire};

const MAC_LEN: usize = 16;

/// The first four bytes of a signed message: a magic and the format version.
pub(super) type Prefix = [u8; 4];

const HANDLE: Prefix = *b"HFD\x01";

/// Derived from the secrets of the volumes, so only a process that serves the same volumes has it.
pub(crate) struct Key([u8; 32]);

impl Key {
    pub fn of(gateway: &Gateway) -> Key {
        let mut secrets: Vec<_> = gateway.volumes().iter().map(|volume| *volume.secret()).collect();
        secrets.sort_unstable();
        Key(blake3::derive_key("holdfast pnfs 1", secrets.as_flattened()))
    }

    pub(super) fn sign(&self, prefix: Prefix, content: &Encoder) -> Vec<u8> {
        let body = [&prefix[..], &content.to_vec()].concat();
        [&body, &blake3::keyed_hash(&self.0, &body).as_bytes()[..MAC_LEN]].concat()
    }

    /// The content of a message, if it is authentic and of the expected kind.
    pub(super) fn verify<'a>(&self, prefix: Prefix, message: &'a [u8]) -> Option<Decoder<'a>> {
        let (body, mac) = message.split_last_chunk::<MAC_LEN>()?;
        let is_authentic = blake3::keyed_hash(&self.0, body).as_bytes()[..MAC_LEN].ct_eq(mac).into();
        body.strip_prefix(&prefix).filter(|_| is_authentic).map(Decoder::new)
    }
}

/// The content of the handle in a layout: what one client may do with one file on one data server.
pub(crate) struct Grant {
    pub file: FileId,
    pub client: ClientId,
    pub device: DeviceId,
    pub may_write: bool,
}

impl Grant {
    pub fn sign(&self, key: &Key) -> Vec<u8> {
        let Grant { file, client, device, may_write } = self;
        key.sign(
            HANDLE,
            Encoder::new().u32(file.volume.0).u64(file.ino.0).put(client).put(device).bool(*may_write),
        )
    }

    pub fn verify(key: &Key, handle: &[u8]) -> Option<Grant> {
        Grant::decode(&mut key.verify(HANDLE, handle)?).ok()
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Grant, DecodeError> {
        let file = FileId { volume: VolumeId(input.u32()?), ino: Ino(input.u64()?) };
        Ok(Grant {
            file,
            client: Wire::decode(input)?,
            device: Wire::decode(input)?,
            may_write: input.bool()?,
        })
    }
}
