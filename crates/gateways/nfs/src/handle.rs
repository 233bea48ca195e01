//! File handles; see docs/FORMATS/nfs-handles.md.
//!
//! A handle contains no state of a process, so every gateway of a volume accepts it for as long as the file exists.

use gateway::{Gateway, Ino, Volume, VolumeId};
use onc_rpc::xdr::{DecodeError, Decoder};
use subtle::ConstantTimeEq;

use crate::status::Status;

/// The size of a file handle in bytes.
pub const HANDLE_LEN: usize = 32;

/// The first four bytes: a magic and the format version.
const PREFIX: [u8; 4] = *b"HFH\x01";

/// The offset of the MAC, which covers the bytes before it.
const MAC_AT: usize = 16;

/// The file handle of an inode.
pub fn handle(volume: &Volume, ino: Ino) -> [u8; HANDLE_LEN] {
    encode(volume.secret(), volume.id(), ino)
}

fn encode(secret: &[u8; 32], volume: VolumeId, ino: Ino) -> [u8; HANDLE_LEN] {
    let mut bytes = [0; HANDLE_LEN];
    let (body, mac) = bytes.split_at_mut(MAC_AT);
    body[..4].copy_from_slice(&PREFIX);
    body[4..8].copy_from_slice(&volume.0.to_be_bytes());
    body[8..].copy_from_slice(&ino.0.to_be_bytes());
    mac.copy_from_slice(&blake3::keyed_hash(secret, body).as_bytes()[..HANDLE_LEN - MAC_AT]);
    bytes
}

fn fields(bytes: &[u8]) -> Result<([u8; 4], VolumeId, Ino), DecodeError> {
    let mut input = Decoder::new(bytes);
    Ok((input.fixed()?, VolumeId(input.u32()?), Ino(input.u64()?)))
}

pub(crate) fn resolve<'a>(gateway: &'a Gateway, bytes: &[u8]) -> Result<(&'a Volume, Ino), Status> {
    let (HANDLE_LEN, Ok((PREFIX, id, ino))) = (bytes.len(), fields(bytes)) else {
        return Err(Status::BADHANDLE);
    };
    let volume = gateway.volume_by_id(id).filter(|volume| handle(volume, ino).ct_eq(bytes).into());
    Ok((volume.ok_or(Status::STALE)?, ino))
}

#[cfg(test)]
mod tests {
    use gateway::{Ino, VolumeId};

    /// Clients keep their handles across upgrades of the gateway.
    #[test]
    fn the_format_is_stable() {
        let hex = hex::encode(super::encode(&[7; 32], VolumeId(2), Ino(0x1234)));
        assert_eq!(hex, "4846480100000002000000000000123476e049e1535447d0c2638d46e08620a4");
    }
}
