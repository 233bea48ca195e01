//! The bytes of Peek, Freeze and Changed. docs/FORMATS/cluster-protocol.md has the layout.

use namespace::{Batch, Write};

use super::Need;

/// The length that stands for a deleted row.
const DELETED: u32 = u32::MAX;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// Answered with part 0. The subject is a query, nothing, or a cut.
    Open {
        need: Need,
        subject: Vec<u8>,
    },
    /// Answered with that part. Each part is sent once.
    Next {
        stream: u64,
        number: u64,
    },
    /// Delays the expiry of a stream.
    Keep {
        stream: u64,
    },
    Close {
        stream: u64,
    },
}

impl Request {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let (kind, first, second, rest) = match self {
            Request::Open { need, subject } => (1u8, need.index, u64::from(need.is_led), &subject[..]),
            Request::Next { stream, number } => (2, *stream, *number, &[][..]),
            Request::Keep { stream } => (3, *stream, 0, &[][..]),
            Request::Close { stream } => (4, *stream, 0, &[][..]),
        };
        [&[kind][..], &first.to_le_bytes(), &second.to_le_bytes(), rest].concat()
    }

    pub(super) fn parse(mut bytes: &[u8]) -> Option<Request> {
        let [kind] = take::<1>(&mut bytes)?;
        let (first, second) = (number(&mut bytes)?, number(&mut bytes)?);
        match (kind, second, bytes) {
            (1, 0 | 1, subject) => Some(Request::Open {
                need: Need { index: first, is_led: second == 1 },
                subject: subject.to_vec(),
            }),
            (2, number, []) => Some(Request::Next { stream: first, number }),
            (3, 0, []) => Some(Request::Keep { stream: first }),
            (4, 0, []) => Some(Request::Close { stream: first }),
            _ => None,
        }
    }
}

/// What follows a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum End {
    More = 0,
    Last = 1,
    /// The replica does not know what has changed since the cut.
    Unknown = 2,
}

/// A part of an answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Part {
    /// 0 if the answer has only one part.
    pub(super) stream: u64,
    /// Counts the parts from 0.
    pub(super) number: u64,
    /// As in [`Indexed`](super::Indexed).
    pub(super) index: u64,
    /// In part 0, see [`Source::last_change`](super::Source::last_change).
    pub(super) last_change: u64,
    pub(super) end: End,
    /// Some bytes of an encoded answer, or whole rows.
    pub(super) bytes: Vec<u8>,
}

impl Part {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let numbers = [self.stream, self.number, self.index, self.last_change].map(u64::to_le_bytes);
        [numbers.as_flattened(), &[self.end as u8], &self.bytes[..]].concat()
    }

    pub(super) fn parse(mut bytes: &[u8]) -> Option<Part> {
        let rest = &mut bytes;
        let (stream, number, index, last_change) =
            (number(rest)?, number(rest)?, number(rest)?, number(rest)?);
        let [end] = take::<1>(rest)?;
        let end = [End::More, End::Last, End::Unknown].into_iter().find(|known| *known as u8 == end)?;
        Some(Part { stream, number, index, last_change, end, bytes: bytes.to_vec() })
    }
}

/// Appends a row to the bytes of a part.
pub(super) fn put_row(bytes: &mut Vec<u8>, key: &[u8], write: &Write) {
    let (length, value) = match write {
        Write::Put(value) => (value.len() as u32, &value[..]),
        Write::Delete => (DELETED, &[][..]),
    };
    bytes.extend((key.len() as u32).to_le_bytes());
    bytes.extend(length.to_le_bytes());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value);
}

/// Reads what [`put_row`] has written.
pub(super) fn rows(mut bytes: &[u8]) -> Option<Batch> {
    let mut batch = Batch::new();
    while !bytes.is_empty() {
        let (key, value) = (u32::from_le_bytes(take(&mut bytes)?), u32::from_le_bytes(take(&mut bytes)?));
        let key = bytes.split_off(..key as usize)?.to_vec();
        let write = match value {
            DELETED => Write::Delete,
            length => Write::Put(bytes.split_off(..length as usize)?.to_vec()),
        };
        batch.push((key, write));
    }
    Some(batch)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.first_chunk().copied()
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes).map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use namespace::Write;

    use super::{End, Need, Part, Request, put_row, rows};

    #[test]
    fn messages_have_their_documented_bytes_and_cut_ones_are_refused() {
        let open = Request::Open { need: Need { index: 5, is_led: true }, subject: b"q".to_vec() };
        assert_eq!(open.to_bytes(), b"\x01\x05\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0q");
        let others = [
            Request::Next { stream: 7, number: 2 },
            Request::Keep { stream: 7 },
            Request::Close { stream: 7 },
        ];
        for request in others.into_iter().chain([open]) {
            assert_eq!(Request::parse(&request.to_bytes()[..16]), None);
            assert_eq!(Request::parse(&request.to_bytes()), Some(request));
        }

        let (batch, mut bytes) =
            (vec![(b"a".to_vec(), Write::Put(b"xy".to_vec())), (b"b".to_vec(), Write::Delete)], Vec::new());
        batch.iter().for_each(|(key, write)| put_row(&mut bytes, key, write));
        assert_eq!(bytes, b"\x01\0\0\0\x02\0\0\0axy\x01\0\0\0\xff\xff\xff\xffb");
        assert_eq!((rows(&bytes), rows(&bytes[..10])), (Some(batch), None));

        let part = Part { stream: 1, number: 2, index: 3, last_change: 4, end: End::Last, bytes };
        let encoded = part.to_bytes();
        assert_eq!([0, 8, 16, 24, 32].map(|at| encoded[at]), [1, 2, 3, 4, 1]);
        assert_eq!((Part::parse(&encoded), Part::parse(&encoded[..32])), (Some(part), None));
    }
}
