//! The binary encoding of extents, codecs, redundancy schemes and placement groups, as docs/FORMATS/rows.md specifies
//! it. Plain extents and groups of whole copies keep the encoding that release 0.1 reads.

use alloc::vec::Vec;
use types::{BlobRef, Codec, Compression, ObjectId, PageSet, PathPolicy, Redundancy, Tier};

use crate::query::{ExtentRow, GroupRow, GroupSlot, Packed};
use crate::row::data::{Extent, Role};
use crate::wire::{DecodeError, Reader, Wire, wire_enum, wire_struct};

wire_enum!(Compression {
    0 => None,
    1 => Lz4,
    2 => Zstd,
});

wire_enum!(Tier {
    0 => Local,
    1 => Tier,
    2 => Mirror,
    3 => S3Only,
});

wire_struct!(BlobRef { object, offset });

impl Wire for ObjectId {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<ObjectId, DecodeError> {
        Wire::read(from).map(ObjectId)
    }
}

impl Wire for PageSet {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<PageSet, DecodeError> {
        Wire::read(from).map(PageSet)
    }
}

wire_struct!(Packed { carrier, offset, kept });

/// The bits of the encoded `plain_len` that say that the extent's location in the bucket follows, that its place in a carrier ends
/// the encoding, and that it is a carrier.
const HAS_BLOB: u32 = 1 << 31;
const IS_MEMBER: u32 = 1 << 30;
const IS_CARRIER: u32 = 1 << 29;

fn write_length(bits: u32, blob: Option<BlobRef>, out: &mut Vec<u8>) {
    match blob {
        Some(blob) => (bits | HAS_BLOB, blob).write(out),
        None => bits.write(out),
    }
}

fn read_length(from: &mut Reader<'_>) -> Result<(u32, Option<BlobRef>), DecodeError> {
    let bits = u32::read(from)?;
    Ok((bits & !HAS_BLOB, (bits & HAS_BLOB != 0).then(|| Wire::read(from)).transpose()?))
}

impl Wire for ExtentRow {
    fn write(&self, out: &mut Vec<u8>) {
        ((self.id, self.group), (self.layout, self.codec)).write(out);
        write_length(self.plain_len | self.packed.map_or(0, |_| IS_MEMBER), self.blob, out);
        (self.stored_len, self.content_crc).write(out);
        self.packed.iter().for_each(|packed| packed.write(out));
    }

    fn read(from: &mut Reader<'_>) -> Result<ExtentRow, DecodeError> {
        let ((id, group), (layout, codec)) = Wire::read(from)?;
        let ((bits, blob), (stored_len, content_crc)) = (read_length(from)?, Wire::read(from)?);
        let (plain_len, packed) =
            (bits & !IS_MEMBER, (bits & IS_MEMBER != 0).then(|| Wire::read(from)).transpose()?);
        Ok(ExtentRow { id, group, layout, codec, plain_len, stored_len, content_crc, blob, packed })
    }
}

impl Wire for Extent {
    fn write(&self, out: &mut Vec<u8>) {
        (self.group, (self.layout, self.codec)).write(out);
        let role = match self.role {
            Role::Plain => 0,
            Role::Member(_) => IS_MEMBER,
            Role::Carrier => IS_CARRIER,
        };
        write_length(self.plain_len | role, self.blob, out);
        ((self.stored_len, self.content_crc), (self.refs, self.live)).write(out);
        if let Role::Member(member) = self.role {
            member.write(out);
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Extent, DecodeError> {
        let (group, (layout, codec)) = Wire::read(from)?;
        let ((bits, blob), ((stored_len, content_crc), (refs, live))) =
            (read_length(from)?, Wire::read(from)?);
        let role = match bits & (IS_MEMBER | IS_CARRIER) {
            0 => Role::Plain,
            IS_MEMBER => Role::Member(Wire::read(from)?),
            IS_CARRIER => Role::Carrier,
            _ => return Err(DecodeError::Bound("the role of an extent")),
        };
        let plain_len = bits & !(IS_MEMBER | IS_CARRIER);
        Ok(Extent { group, layout, codec, plain_len, stored_len, content_crc, refs, live, blob, role })
    }
}

impl Wire for Codec {
    fn write(&self, out: &mut Vec<u8>) {
        self.id.write(out);
        if self.is_compressed() {
            self.frames.write(out);
        }
        if self.is_encrypted() {
            self.salt.write(out);
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Codec, DecodeError> {
        let mut codec = Codec::numbered(Wire::read(from)?);
        if codec.is_compressed() {
            codec.frames = Wire::read(from)?;
        }
        if codec.is_encrypted() {
            codec.salt = Wire::read(from)?;
        }
        Ok(codec)
    }
}

/// This encoding is used only for erasure codes. Whole copies are encoded as their number.
impl Wire for Redundancy {
    fn write(&self, out: &mut Vec<u8>) {
        (self.needed() as u8, self.tolerated() as u8).write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Redundancy, DecodeError> {
        let (data, parity) = Wire::read(from)?;
        Redundancy::coded(data, parity).ok_or(DecodeError::Bound("an erasure code"))
    }
}

impl Wire for PathPolicy {
    fn write(&self, out: &mut Vec<u8>) {
        (types::label_bits(self.labels()), (self.compression, self.dedupe)).write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<PathPolicy, DecodeError> {
        let (bits, (compression, dedupe)) = Wire::read(from)?;
        let (redundancy, device_class) = types::labels_from_bits(bits);
        let is_valid = types::label_bits((redundancy, device_class)) == bits;
        is_valid
            .then_some(PathPolicy { redundancy, compression, dedupe, device_class })
            .ok_or(DecodeError::Bound("a redundancy"))
    }
}

/// The number of slots is encoded in 32 bits, whose top 8 bits hold the number of data shards minus one.
impl Wire for GroupRow {
    fn write(&self, out: &mut Vec<u8>) {
        (self.id, self.epoch).write(out);
        (self.slots.len() as u32 | u32::from(self.needed - 1) << 24).write(out);
        GroupSlot::write_all(&self.slots, out);
    }

    fn read(from: &mut Reader<'_>) -> Result<GroupRow, DecodeError> {
        let ((id, epoch), count): (_, u32) = Wire::read(from)?;
        let needed =
            ((count >> 24) as u8).checked_add(1).ok_or(DecodeError::Bound("the number of data shards"))?;
        let slots = GroupSlot::read_all(count as usize & 0xff_ffff, from)?;
        if usize::from(needed) > slots.len().max(1) {
            return Err(DecodeError::Bound("the number of data shards"));
        }
        Ok(GroupRow { id, epoch, slots, needed })
    }
}
