//! What a site keeps in a volume's ledger. docs/FORMATS/two-way.md has the keys.

use std::marker::PhantomData;

use namespace::two_way::{self, Name, Step};
use namespace::wire::{Reader, Wire};
use namespace::{wire_enum, wire_struct};
use types::{Ino, Nanos};

use crate::algorithm::content::Version;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::protocol::{Cursor, Entry, Id, Link, Remedy, Side, Token};
use crate::algorithm::skipped::Skipped;

/// The version of everything in the ledger. It precedes the [`State`].
pub(crate) const VERSION: u8 = 1;

/// Replaces [`VERSION`] while [`SKIPPED`] may have entries, so that release 0.2 stops instead of ignoring them.
pub(crate) const VERSION_WITH_SKIPPED: u8 = 2;

/// By inode: when it was deleted. The state machine writes these.
pub(crate) const TOMBSTONES: Table<Nanos> = Table(two_way::TOMBSTONES, PhantomData);
/// By inode: its ID, unless that follows from its number.
pub(crate) const IDS: Table<Id> = Table(2, PhantomData);
/// The reverse of [`IDS`].
pub(crate) const INODES: Table<Ino> = Table(3, PhantomData);
/// By ID: the files that the peer's last offer has changed.
pub(crate) const ARRIVALS: Table<Arrival> = Table(4, PhantomData);
/// By inode: the files that the base or the offer has, and the peer lacks.
pub(crate) const SKIPPED: Table<Skipped> = Table(5, PhantomData);

/// The entries with one first byte, by a number.
pub(crate) struct Table<T>(u8, PhantomData<fn() -> T>);

impl<T: Wire> Table<T> {
    pub(crate) fn key(&self, number: u64) -> Vec<u8> {
        [&[self.0][..], &number.to_be_bytes()].concat()
    }

    /// Whether a key belongs to this table.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        key.first() == Some(&self.0)
    }

    pub(crate) fn put(&self, number: u64, value: &T) -> Step {
        Step::Put(self.key(number), Some(encode(value)))
    }

    pub(crate) fn delete(&self, number: u64) -> Step {
        Step::Put(self.key(number), None)
    }
}

/// The steps that give an inode an ID.
pub(crate) fn bind(id: Id, ino: Ino) -> [Step; 2] {
    [IDS.put(ino.0, &id), INODES.put(id, &ino)]
}

pub(crate) fn encode(value: &impl Wire) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.write(&mut bytes);
    bytes
}

pub(crate) fn decode<T: Wire>(bytes: &[u8]) -> Result<T> {
    Reader::new(bytes).whole().map_err(|_| Error::Unreadable)
}

/// How far a site has come.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct State {
    pub(crate) side: Side,
    pub(crate) phase: Phase,
    /// Raised by each process that begins to work. Every transaction expects the whole state, so this fences the one before.
    pub(crate) run: u64,
    /// Counts the turns, and names their snapshots.
    pub(crate) turn: u64,
    /// The snapshot numbers; see [`View`].
    pub(crate) base: Option<u64>,
    pub(crate) received: Option<u64>,
    pub(crate) offer: Option<u64>,
    /// As in [`Response::Position`](crate::algorithm::protocol::Response::Position).
    pub(crate) offered: Token,
    pub(crate) accepted: Token,
    /// The time of the base.
    pub(crate) synced: Option<Nanos>,
    /// How many conflicts this site has decided.
    pub(crate) conflicts: u64,
}

/// The phases of a turn, in their order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// It is the peer's turn.
    Offering,
    /// What the last turn has left is deleted.
    Clearing,
    Receiving(Cursor),
    Merging,
    /// The whole ledger is being deleted.
    Closing,
    /// Receiving has stopped at this page, until the peer has applied the remedy.
    Declined(Cursor, Remedy),
}

/// A state of this site's volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum View {
    /// Its newest offer that the peer has merged.
    Base,
    /// The snapshot between receiving and merging. Its staged files have the peer's bytes.
    Received,
    /// The snapshot after the merge.
    Offer,
    Present,
}

/// A file that the peer has changed, and how far it is merged. Afterward it tells the sender what the peer has.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Arrival {
    pub(crate) stage: Stage,
    pub(crate) is_directory: bool,
    /// The peer's version; `None` if it has deleted the file.
    pub(crate) theirs: Option<Entry>,
    /// Content that the peer has, and under which ID. That is this file's, unless the merge has made this file to keep a loser.
    pub(crate) content: Option<(Id, Version)>,
    /// The staged file with the bytes that were received, until it is used.
    pub(crate) staged: Option<Ino>,
    /// The inode in the base.
    pub(crate) base: Option<Ino>,
    /// The inode now; `None` until it is created.
    pub(crate) ino: Option<Ino>,
    pub(crate) their_time: Nanos,
    /// The ctime before the merge changed it.
    pub(crate) our_time: Nanos,
    /// The names that remain to be added.
    pub(crate) add: Vec<Link>,
    /// The names that remain to be removed.
    pub(crate) remove: Vec<Name>,
    /// The name that it had to leave for another file before its own move or deletion.
    pub(crate) parked_from: Option<Name>,
    /// A deletion at one site conflicts with a change at the other.
    pub(crate) is_contested: bool,
    /// How many conflicts were reported for it.
    pub(crate) conflicts: u32,
}

/// What remains to be done for an [`Arrival`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Stage {
    /// It has to be compared with this site's version.
    Received,
    /// It has names to add or to remove.
    Placing,
    Deleting,
    /// A directory that has yet to get its mtime.
    Placed,
    #[default]
    Done,
}

impl Arrival {
    /// Whether it may still get another name.
    pub(crate) fn is_moving(&self) -> bool {
        matches!(self.stage, Stage::Received | Stage::Placing)
    }

    /// Has the merge create the file again, which this site has deleted.
    pub(crate) fn revive(&mut self, links: Vec<Link>) {
        (self.stage, self.ino, self.add, self.is_contested) = (Stage::Placing, None, links, true);
    }

    /// The peer's content, if it has sent any.
    pub(crate) fn new_content(&self) -> Option<&Version> {
        self.content.as_ref().map(|(_, version)| version).filter(|version| version.top.view == View::Received)
    }
}

wire_struct!(State { side, phase, run, turn, base, received, offer, offered, accepted, synced, conflicts });
wire_enum!(Phase {
    0 => Offering,
    1 => Clearing,
    2 => Receiving(cursor),
    3 => Merging,
    4 => Closing,
    5 => Declined(cursor, remedy),
});
wire_enum!(View { 0 => Base, 1 => Received, 2 => Offer, 3 => Present });
wire_enum!(Stage { 0 => Received, 1 => Placing, 2 => Deleting, 3 => Placed, 4 => Done });
wire_struct!(Arrival {
    stage,
    is_directory,
    theirs,
    content,
    staged,
    base,
    ino,
    their_time,
    our_time,
    add,
    remove,
    parked_from,
    is_contested,
    conflicts
});
