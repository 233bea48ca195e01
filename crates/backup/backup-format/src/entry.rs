//! The entries of the index, and their bytes. Decoding refuses whatever no volume can contain, such as the name `..`.

use std::ops::Range;

use namespace::limits::{INLINE_MAX, NAME_MAX, SYMLINK_MAX, XATTR_NAME_MAX, XATTR_VALUE_MAX};
use namespace::replication::Attributes;
use namespace::{NewKind, Owner, OwnerKind, OwnerLimits};
use types::{FILE_SIZE_MAX, Ino, Nanos};

use crate::bytes::Input;
use crate::key::{part, section};
use crate::{Key, Slice};

/// One fact about a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // each variant explains its fields
pub enum Entry {
    /// The attributes of an inode.
    Inode { ino: Ino, attributes: Attributes },
    /// The first bytes of a file, if the volume stored them in a row. No range with data overlaps them.
    Inline { ino: Ino, data: Slice },
    /// An extended attribute.
    Xattr { ino: Ino, name: Vec<u8>, value: Vec<u8> },
    /// A name in a directory.
    Name { dir: Ino, name: Vec<u8>, ino: Ino },
    /// The content of `len` bytes of a file. Ranges never overlap, and what lies between them is a hole.
    Range { ino: Ino, offset: u64, len: u64, content: Content },
    /// A synced write that the file's other entries do not show yet. The writes apply in the order of `sequence`.
    Logged { ino: Ino, sequence: u64, offset: u64, time: Nanos, kill_priv: bool, data: Slice },
    /// The limits of a directory.
    Quota { dir: Ino, bytes: u64, inodes: u64 },
    /// The limits of a user or group.
    OwnerQuota { owner: Owner, limits: OwnerLimits },
}

/// What a range of a file contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// These bytes, which are as many as the range has.
    Data(Slice),
    /// Preallocated space, which reads as zeros.
    Allocated,
    /// Data that the cluster could not read.
    Unreadable,
}

impl Entry {
    /// Its position in the index.
    pub fn key(&self) -> Key {
        match self {
            Entry::Inode { ino, .. } => Key::inode(*ino),
            Entry::Inline { ino, .. } => Key::inline(*ino),
            Entry::Xattr { ino, name, .. } => Key::xattr(*ino, name),
            Entry::Name { dir, name, .. } => Key::name(*dir, name),
            Entry::Range { ino, offset, len, .. } => {
                Key::range(*ino, offset.wrapping_add(*len).wrapping_sub(1))
            }
            Entry::Logged { ino, sequence, .. } => Key::logged(*ino, *sequence),
            Entry::Quota { dir, .. } => Key::quota(*dir),
            Entry::OwnerQuota { owner, .. } => Key::owner_quota(*owner),
        }
    }

    /// The file data to which it refers.
    pub fn slice(&self) -> Option<Slice> {
        self.file_data().map(|(_, slice)| slice)
    }

    /// The same, with the file.
    pub fn file_data(&self) -> Option<(Ino, Slice)> {
        match *self {
            Entry::Inline { ino, data }
            | Entry::Range { ino, content: Content::Data(data), .. }
            | Entry::Logged { ino, data, .. } => Some((ino, data)),
            _ => None,
        }
    }

    /// For a range of `file`, its part `within` these offsets. `None` if that is empty, and for every other entry.
    pub fn clip(&self, file: Ino, within: Range<u64>) -> Option<Entry> {
        let &Entry::Range { ino, offset, len, content } = self else { return None };
        let (start, end) = (offset.max(within.start), offset.saturating_add(len).min(within.end));
        (ino == file && start < end).then(|| {
            let content = match content {
                Content::Data(data) => {
                    Content::Data(data.part((start - offset) as u32, (end - start) as u32))
                }
                other => other,
            };
            Entry::Range { ino, offset: start, len: end - start, content }
        })
    }

    /// The bytes of its value.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Entry::Inode { attributes, .. } => encode_attributes(attributes, &mut out),
            Entry::Inline { data, .. } => data.encode(&mut out),
            Entry::Xattr { value, .. } => out.extend_from_slice(value),
            Entry::Name { ino, .. } => put_u64s(&mut out, &[ino.0]),
            Entry::Range { content: Content::Data(data), .. } => {
                out.push(1);
                data.encode(&mut out);
            }
            Entry::Range { len, content, .. } => {
                out.push(if *content == Content::Allocated { 2 } else { 3 });
                put_u64s(&mut out, &[*len]);
            }
            Entry::Logged { offset, time, kill_priv, data, .. } => {
                put_u64s(&mut out, &[*offset, time.0 as u64]);
                out.push(u8::from(*kill_priv));
                data.encode(&mut out);
            }
            Entry::Quota { bytes, inodes, .. } => put_u64s(&mut out, &[*bytes, *inodes]),
            Entry::OwnerQuota { limits, .. } => {
                let OwnerLimits { bytes, soft_bytes, inodes, soft_inodes, grace_seconds } = *limits;
                for limit in [bytes, soft_bytes, inodes, soft_inodes, grace_seconds] {
                    out.push(u8::from(limit.is_some()));
                    put_u64s(&mut out, limit.as_slice());
                }
            }
        }
        out
    }

    /// `None` if the key or the value is invalid.
    pub(crate) fn decode(key: &Key, value: &[u8]) -> Option<Entry> {
        let (mut key, mut value) = (Input(&key.0), Input(value));
        let entry = match key.u8()? {
            section::OWNER_QUOTA => decode_owner_quota(&mut key, &mut value)?,
            section => decode_of_inode(section, Ino(key.key_u64()?), &mut key, &mut value)?,
        };
        (key.is_empty() && value.is_empty()).then_some(entry)
    }
}

fn put_u64s(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// The bytes, if they are 1 to `max` and none is NUL.
fn text(bytes: &[u8], max: usize) -> Option<Vec<u8>> {
    (!bytes.is_empty() && bytes.len() <= max && !bytes.contains(&0)).then(|| bytes.to_vec())
}

fn time(value: &mut Input<'_>) -> Option<Nanos> {
    value.u64().map(|nanos| Nanos(nanos as i64))
}

fn decode_of_inode(section: u8, ino: Ino, key: &mut Input<'_>, value: &mut Input<'_>) -> Option<Entry> {
    Some(match section {
        section::INODE => match key.u8()? {
            part::ATTRIBUTES => Entry::Inode { ino, attributes: decode_attributes(value)? },
            part::INLINE => Entry::Inline {
                ino,
                data: Slice::decode(value).filter(|data| u64::from(data.len) <= INLINE_MAX)?,
            },
            part::XATTR if value.0.len() <= XATTR_VALUE_MAX => {
                Entry::Xattr { ino, name: text(key.rest(), XATTR_NAME_MAX)?, value: value.rest().to_vec() }
            }
            _ => return None,
        },
        section::NAME => {
            let name = text(key.rest(), NAME_MAX)
                .filter(|name| !name.contains(&b'/') && name != b"." && name != b"..")?;
            Entry::Name { dir: ino, name, ino: Ino(value.u64()?) }
        }
        section::RANGE => {
            let end = key.key_u64().filter(|last| *last < FILE_SIZE_MAX)? + 1;
            let (len, content) = match value.u8()? {
                1 => Slice::decode(value).map(|data| (u64::from(data.len), Content::Data(data)))?,
                2 => (value.u64()?, Content::Allocated),
                3 => (value.u64()?, Content::Unreadable),
                _ => return None,
            };
            Entry::Range { ino, offset: end.checked_sub(len).filter(|_| len > 0)?, len, content }
        }
        section::LOGGED => {
            let (sequence, offset, time) = (key.key_u64()?, value.u64()?, time(value)?);
            let (kill_priv, data) = (value.flag()?, Slice::decode(value)?);
            offset.checked_add(data.len.into()).filter(|end| *end <= FILE_SIZE_MAX)?;
            Entry::Logged { ino, sequence, offset, time, kill_priv, data }
        }
        section::QUOTA => Entry::Quota { dir: ino, bytes: value.u64()?, inodes: value.u64()? },
        _ => return None,
    })
}

fn decode_owner_quota(key: &mut Input<'_>, value: &mut Input<'_>) -> Option<Entry> {
    let kind = match key.u8()? {
        1 => OwnerKind::User,
        2 => OwnerKind::Group,
        _ => return None,
    };
    let owner = Owner { kind, id: u32::from_be_bytes(key.array()?) };
    let mut limits = [None; 5];
    for limit in &mut limits {
        if value.flag()? {
            *limit = Some(value.u64()?);
        }
    }
    let [bytes, soft_bytes, inodes, soft_inodes, grace_seconds] = limits;
    Some(Entry::OwnerQuota {
        owner,
        limits: OwnerLimits { bytes, soft_bytes, inodes, soft_inodes, grace_seconds },
    })
}

fn encode_attributes(attributes: &Attributes, out: &mut Vec<u8>) {
    let &Attributes { ref kind, mode, uid, gid, size, atime, mtime, ctime, btime } = attributes;
    let (tag, extra) = match kind {
        NewKind::File => (1, Vec::new()),
        NewKind::Directory => (2, Vec::new()),
        NewKind::Symlink(target) => (3, target.clone()),
        NewKind::Fifo => (4, Vec::new()),
        NewKind::Socket => (5, Vec::new()),
        NewKind::CharDevice(device) => (6, device.to_le_bytes().to_vec()),
        NewKind::BlockDevice(device) => (7, device.to_le_bytes().to_vec()),
    };
    out.push(tag);
    for number in [mode, uid, gid] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    put_u64s(out, &[size, atime.0 as u64, mtime.0 as u64, ctime.0 as u64, btime.0 as u64]);
    out.extend_from_slice(&extra);
}

fn decode_attributes(value: &mut Input<'_>) -> Option<Attributes> {
    let (tag, mode, uid, gid, size) = (value.u8()?, value.u32()?, value.u32()?, value.u32()?, value.u64()?);
    let (atime, mtime, ctime, btime) = (time(value)?, time(value)?, time(value)?, time(value)?);
    let kind = match tag {
        1 => NewKind::File,
        2 => NewKind::Directory,
        3 => NewKind::Symlink(text(value.rest(), SYMLINK_MAX)?),
        4 => NewKind::Fifo,
        5 => NewKind::Socket,
        6 => NewKind::CharDevice(value.u32()?),
        7 => NewKind::BlockDevice(value.u32()?),
        _ => return None,
    };
    let attributes = Attributes { kind, mode, uid, gid, size, atime, mtime, ctime, btime };
    (mode <= 0o7777 && size <= FILE_SIZE_MAX).then_some(attributes)
}
