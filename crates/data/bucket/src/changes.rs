//! Changed rows as bytes. An object holds whole records: `kind u8 | key length u32 | value length u32 | key | value`.

use std::collections::BTreeMap;

use namespace::{Batch, Write};
use types::{BlobRef, ExtentId, ObjectId};

/// An object with metadata is ended at this size.
pub(crate) const PIECE: usize = 4 << 20;

const PUT: u8 = 0;
const DELETE: u8 = 1;
/// The key is an extent's ID, and the value its object and its offset.
const LOCATED: u8 = 2;

/// The places of extents that were uploaded after their rows were taken.
pub(crate) type Located = BTreeMap<ExtentId, BlobRef>;

fn add(pieces: &mut Vec<Vec<u8>>, kind: u8, key: &[u8], value: &[u8]) {
    let mut piece = pieces.pop_if(|piece| piece.len() < PIECE).unwrap_or_default();
    piece.push(kind);
    piece.extend([key, value].iter().flat_map(|part| (part.len() as u32).to_le_bytes()));
    piece.extend_from_slice(key);
    piece.extend_from_slice(value);
    pieces.push(piece);
}

/// The contents of the objects for these rows.
pub fn encode_rows(rows: impl IntoIterator<Item = (Vec<u8>, Write)>) -> Vec<Vec<u8>> {
    encode(rows, &Located::new())
}

pub(crate) fn encode(rows: impl IntoIterator<Item = (Vec<u8>, Write)>, located: &Located) -> Vec<Vec<u8>> {
    let mut pieces = Vec::new();
    for (key, write) in rows {
        match write {
            Write::Put(value) => add(&mut pieces, PUT, &key, &value),
            Write::Delete => add(&mut pieces, DELETE, &key, &[]),
        }
    }
    for (id, BlobRef { object, offset }) in located {
        add(
            &mut pieces,
            LOCATED,
            &id.to_bytes(),
            &[&object.0.to_le_bytes()[..], &offset.to_le_bytes()].concat(),
        );
    }
    pieces
}

/// The inverse of [`encode_rows`]; `None` if the bytes are something else.
pub fn decode_rows(bytes: &[u8]) -> Option<Batch> {
    decode(bytes, &mut Located::new())
}

pub(crate) fn decode(mut bytes: &[u8], located: &mut Located) -> Option<Batch> {
    let mut rows = Batch::new();
    while let Some(kind) = bytes.split_off_first() {
        let mut length = || Some(u32::from_le_bytes(*bytes.split_off(..4)?.first_chunk()?) as usize);
        let (key, value) = (length()?, length()?);
        let (key, value) = (bytes.split_off(..key)?, bytes.split_off(..value)?);
        match *kind {
            PUT => rows.push((key.to_vec(), Write::Put(value.to_vec()))),
            DELETE => rows.push((key.to_vec(), Write::Delete)),
            LOCATED => {
                let (object, offset) = value.split_first_chunk()?;
                let (object, offset) =
                    (ObjectId(u64::from_le_bytes(*object)), u32::from_le_bytes(offset.try_into().ok()?));
                located.insert(ExtentId::from_bytes(key.try_into().ok()?), BlobRef { object, offset });
            }
            _ => return None,
        }
    }
    Some(rows)
}
