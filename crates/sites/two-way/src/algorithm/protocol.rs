//! The messages between the sites. The receiver asks, and no request changes anything at the sender.

use namespace::two_way::Attributes;
use namespace::{NewKind, wire_enum, wire_struct};
use types::{EXTENT_MAX, Ino, Nanos};

/// The most bytes that one request reads.
pub(crate) const READ_BYTES: u64 = EXTENT_MAX;

/// The most ranges that one request reads.
pub(crate) const READ_SPANS: usize = 256;

/// Which of the two sites this is. They follow the same rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// It offers the first snapshot.
    Arbiter = 0,
    /// The other site.
    Member = 1,
}

/// Identifies a file at both sites: twice its inode number where it was created, plus that [`Side`].
pub type Id = u64;

/// The ID of the root directory.
pub(crate) const ROOT: Id = 0;

/// Identifies an offer: the time of its snapshot, or 0 before the first.
pub type Token = Nanos;

/// A request about one volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// `Position`.
    Position,
    /// `Changes`: one page of how an offer differs from the receiver's last one.
    Changes(Token, Cursor),
    /// `Bytes`: ranges of an offer's files, one after the other.
    Read(Token, Vec<(Ino, Span)>),
    /// `Diagnosis`: what would get the receiver past a page that has failed.
    Diagnose {
        /// The offer.
        token: Token,
        /// The page.
        cursor: Cursor,
        /// The receiver has no space for it. Otherwise the sender has failed.
        is_full: bool,
    },
    /// `Standing`.
    Standing,
    /// `Skipped`: whether an offer has none of these obstacles any more.
    Skipped(Token, Vec<Obstacle>),
}

/// The response to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// How far the site has come.
    Position {
        /// Which site it is.
        side: Side,
        /// Its newest offer.
        offered: Token,
        /// The newest offer of its peer that it has begun to receive.
        accepted: Token,
    },
    /// Changed files, and the cursor of the next page if there is one.
    Changes(Vec<Record>, Option<Cursor>),
    /// File data.
    Bytes(Vec<u8>),
    /// `None` if nothing would help now.
    Diagnosis(Option<Remedy>),
    /// What the site has done about files that cannot be transferred.
    Standing {
        /// The peer's offer, if the site waits for a remedy.
        declined: Option<(Token, Remedy)>,
    },
    /// Whether the files are skipped.
    Skipped(bool),
}

/// How a sender amends an offer that cannot be received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Remedy {
    /// It leaves out the changes of some files.
    Skip(Vec<Obstacle>),
    /// It offers a later snapshot.
    Replace,
}

/// A file of an offer that cannot be transferred.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Obstacle {
    /// The file.
    pub id: Id,
    /// The sender's inode.
    pub ino: Ino,
    /// What is wrong with it.
    pub cause: Cause,
    /// The first range that the sender cannot read.
    pub damage: Option<Span>,
}

/// Why a file cannot be transferred.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The sender cannot read its data.
    Damaged,
    /// It has too many links or extended attributes for a message.
    TooManyNames,
    /// The receiver has no space for it.
    NoSpace,
}

/// A position in the changes of an offer. The default is the start.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cursor {
    /// The sender has listed its own changes, and now lists what it made of the receiver's.
    pub(crate) is_in_replies: bool,
    /// The file in that list.
    pub(crate) file: Vec<u8>,
    /// The byte in the file.
    pub(crate) offset: u64,
}

/// A file as the sender has it. The record of a large file is repeated in later pages, with further spans.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// Which file.
    pub id: Id,
    /// When it was last changed, or deleted, by the sender's clock.
    pub time: Nanos,
    /// `None` if it was deleted.
    pub entry: Option<Entry>,
    /// `None` unless it is a regular file whose content may have changed.
    pub delta: Option<Delta>,
}

/// A file without its content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// What it is.
    pub kind: NewKind,
    /// All of its names, in ascending order.
    pub links: Vec<Link>,
    /// Its attributes.
    pub attributes: Attributes,
    /// Its mtime.
    pub mtime: Nanos,
}

/// A name in terms that both sites understand.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Link {
    /// The directory.
    pub parent: Id,
    /// The name there.
    pub name: Vec<u8>,
}

/// A file's content, as the difference from one that the receiver has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delta {
    /// The file in the receiver's last offer that has the other bytes; `None` for zeros.
    pub basis: Option<Id>,
    /// The sender's inode, for [`Request::Read`].
    pub source: Ino,
    /// The file's size.
    pub size: u64,
    /// The ranges that differ, ascending. The first 4 KiB are sent whole or not at all.
    pub spans: Vec<Span>,
}

/// A range of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// Its first byte.
    pub start: u64,
    /// Its length, at most 1 MiB.
    pub len: u32,
    /// It has no data.
    pub is_hole: bool,
}

impl Span {
    pub(crate) fn end(&self) -> u64 {
        self.start.saturating_add(self.len.into())
    }

    /// The bytes that cross the link for it.
    pub(crate) fn bytes(&self) -> u64 {
        if self.is_hole { 0 } else { self.len.into() }
    }
}

wire_enum!(Side { 0 => Arbiter, 1 => Member });
wire_enum!(Request {
    1 => Position,
    2 => Changes(token, cursor),
    3 => Read(token, spans),
    4 => Diagnose { token, cursor, is_full },
    5 => Standing,
    6 => Skipped(token, obstacles),
});
wire_enum!(Response {
    1 => Position { side, offered, accepted },
    2 => Changes(records, next),
    3 => Bytes(bytes),
    4 => Diagnosis(remedy),
    5 => Standing { declined },
    6 => Skipped(is_skipped),
});
wire_enum!(Remedy { 1 => Skip(obstacles), 2 => Replace });
wire_struct!(Obstacle { id, ino, cause, damage });
wire_enum!(Cause { 1 => Damaged, 2 => TooManyNames, 3 => NoSpace });
wire_struct!(Cursor { is_in_replies, file, offset });
wire_struct!(Record { id, time, entry, delta });
wire_struct!(Entry { kind, links, attributes, mtime });
wire_struct!(Link { parent, name });
wire_struct!(Delta { basis, source, size, spans });
wire_struct!(Span { start, len, is_hole });
