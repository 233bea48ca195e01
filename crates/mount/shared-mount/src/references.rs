//! Tracks what the kernel holds of each inode: its node IDs, their lookup counts, and their dentries.
//!
//! A directory has one dentry per node ID. When a lookup finds it under another parent, the kernel moves that dentry,
//! and working directories move with it. But the kernel only try-locks for the move (`__d_unalias` in fs/dcache.c). If
//! a rename(2) holds the locks, even the caller's own, the kernel walks the path once more and then fails with
//! `ESTALE`.
//!
//! So a mount attempts one such move at a time, and none for a while after a move that was not seen to succeed. In the
//! other cases the directory gets an alias under its new parent, which needs no move.
//!
//! That relies on knowing each dentry's parent, so nothing may change it unseen; see `moves`.

use std::collections::HashMap;
use std::time::Duration;

use namespace::{Attr, FileKind};
use parking_lot::{Mutex, MutexGuard};
use types::Ino;
use vfs::Op;

use crate::nodeid::NodeId;

/// How long no dentry is moved after a move that may have failed: longer than the caller's second walk takes.
const PAUSE: Duration = Duration::from_secs(10);

/// An upper bound on the number of ancestors in a path.
const DEPTH_MAX: usize = 4_096;

/// A dentry: a name in a directory.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Place {
    pub(crate) parent: NodeId,
    pub(crate) name: Vec<u8>,
}

impl Place {
    /// Creates a place from an operation's parent node ID and name.
    pub(crate) fn new(parent: Ino, name: Vec<u8>) -> Place {
        Place { parent: NodeId(parent), name }
    }
}

/// The circumstances of a lookup.
#[derive(Clone, Copy)]
pub(crate) struct Lookup {
    /// The caller's thread.
    pub(crate) pid: u32,
    pub(crate) time: Duration,
    /// The dentry that the kernel may try to move, unless it has changed since.
    pub(crate) movable: Option<Movable>,
    /// The node ID that the kernel has from an earlier process.
    pub(crate) given_before: Option<NodeId>,
}

/// A directory's dentry that could be moved to another parent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Movable {
    id: NodeId,
    /// Its present parent, unless only an earlier engine knew it.
    pub(crate) parent: Option<NodeId>,
    lookups: u64,
}

/// An inode that the kernel refers to.
#[derive(Default)]
struct Reference {
    /// The size and the version in the last reply.
    size: u64,
    version: u64,
    /// The largest size that the kernel may have. It discards some replies, so a smaller one does not lower this.
    size_max: u64,
    /// Whether a reply has reported growth since the file was last opened. The kernel may have discarded that reply.
    has_grown: bool,
    /// Whether any reply has given the kernel this inode's attributes.
    is_told: bool,
    is_nameless: bool,
    is_directory: bool,
    /// The inode's node IDs; never empty.
    ids: Vec<Known>,
    /// Set from the creation of a file until the first request for its attributes.
    creation: Option<Box<Creation>>,
}

/// The reply to an open(2) that has created a file.
pub(crate) struct Creation {
    pub(crate) pid: u32,
    pub(crate) time: Duration,
    pub(crate) attr: Attr,
}

/// One node ID of an inode.
struct Known {
    id: NodeId,
    lookups: u64,
    /// Its last dentry.
    place: Option<Place>,
    /// Whether lookups must return a different node ID.
    is_retired: bool,
    /// Whether the kernel got it for a file handle, and has not looked up its name yet. Its dentry then has no parent,
    /// and the kernel can put it anywhere.
    is_disconnected: bool,
}

/// A dentry move that a reply has asked of the kernel. It succeeded if the caller's next request is for the directory's
/// attributes; a later such request proves nothing, because it may come through a descriptor.
struct Move {
    id: NodeId,
    /// The caller, until its next request.
    pid: Option<u32>,
    since: Duration,
}

#[derive(Default)]
struct Table {
    inodes: HashMap<Ino, Reference>,
    /// The reverse of [`Known::place`]. If several node IDs share a place, it has the latest, whose dentry the kernel
    /// finds.
    places: HashMap<Place, NodeId>,
    moving: Option<Move>,
    /// The kernel was given a file with several names.
    has_links: bool,
}

/// The references from replies of this process.
#[derive(Default)]
pub(crate) struct References(Mutex<Table>);

impl Table {
    fn ids(&self, ino: Ino) -> &[Known] {
        self.inodes.get(&ino).map_or(&[], |reference| &reference.ids)
    }

    fn known(&mut self, id: NodeId) -> Option<&mut Known> {
        self.inodes.get_mut(&id.ino())?.ids.iter_mut().find(|known| known.id == id)
    }

    fn place_of(&self, id: NodeId) -> Option<&Place> {
        self.ids(id.ino()).iter().find(|known| known.id == id)?.place.as_ref()
    }

    fn set_place(&mut self, id: NodeId, place: Option<Place>) {
        let Some(known) = self.known(id) else { return };
        known.is_disconnected &= place.is_none();
        if let Some(before) = std::mem::replace(&mut known.place, place.clone())
            && self.places.get(&before) == Some(&id)
        {
            self.places.remove(&before);
        }
        self.places.extend(place.map(|place| (place, id)));
    }

    fn set_retired(&mut self, id: NodeId, is_retired: bool) {
        if let Some(known) = self.known(id) {
            known.is_retired = is_retired;
        }
    }

    fn enter(&mut self, id: NodeId) -> &mut Known {
        let ids = &mut self.inodes.entry(id.ino()).or_default().ids;
        let at = ids.iter().position(|known| known.id == id).unwrap_or_else(|| {
            ids.reserve_exact(1);
            ids.push(Known { id, lookups: 0, place: None, is_retired: false, is_disconnected: false });
            ids.len() - 1
        });
        &mut ids[at]
    }

    fn note_attr(&mut self, attr: &Attr) {
        if let Some(reference) = self.inodes.get_mut(&attr.ino) {
            reference.is_directory = attr.kind == FileKind::Directory;
            reference.size_max = reference.size_max.max(attr.size);
            reference.has_grown |= reference.is_told && attr.size > reference.size;
            (reference.size, reference.version, reference.is_told) = (attr.size, attr.version(), true);
        }
    }

    fn add(&mut self, id: NodeId, attr: &Attr, place: Option<Place>) -> NodeId {
        self.enter(id).lookups += 1;
        self.has_links |= attr.kind != FileKind::Directory && attr.nlink > 1;
        self.note_attr(attr);
        if place.as_ref().is_some_and(|place| self.places.get(place) != Some(&id)) {
            self.set_place(id, place);
        }
        id
    }

    fn usable(&self, ino: Ino) -> impl Iterator<Item = &Known> {
        self.ids(ino).iter().filter(|known| !known.is_retired)
    }

    /// A node ID that the kernel can put at this place without moving a dentry to another parent.
    fn fitting(&self, attr: &Attr, place: Option<&Place>) -> Option<NodeId> {
        let Some(place) = place.filter(|_| attr.kind == FileKind::Directory) else {
            return self.usable(attr.ino).next().map(|known| known.id);
        };
        let is_beside = |known: &&Known| known.place.as_ref().is_some_and(|was| was.parent == place.parent);
        let there = self.places.get(place);
        let is_attachable = |known: &&Known| known.is_disconnected && !self.is_above(known.id, place.parent);
        let beside = self.usable(attr.ino).filter(is_beside).max_by_key(|known| Some(&known.id) == there);
        beside.or_else(|| self.usable(attr.ino).find(is_attachable)).map(|known| known.id)
    }

    /// Returns a node ID that the kernel does not hold. If it holds all, returns the oldest and makes it the newest.
    fn unused(&mut self, attr: &Attr) -> NodeId {
        let is_free = |id: &NodeId| self.ids(attr.ino).iter().all(|known| known.id != *id);
        let free = match attr.kind {
            FileKind::Directory => NodeId::all_of(attr.ino).find(is_free),
            _ => NodeId::first_of(attr.ino).find(is_free),
        };
        free.unwrap_or_else(|| {
            let ids = &mut self.inodes.entry(attr.ino).or_default().ids;
            ids[0].is_retired = false;
            ids.rotate_left(1);
            ids[ids.len() - 1].id
        })
    }

    /// Whether the kernel has `id` at or above `below`: it moves no dentry below itself, but answers `ELOOP`.
    fn is_above(&self, id: NodeId, below: NodeId) -> bool {
        let parents = std::iter::successors(Some(below), |id| Some(self.place_of(*id)?.parent));
        parents.take(DEPTH_MAX).any(|parent| parent == id)
    }

    fn movable(&self, ino: Ino, parent: NodeId, time: Duration) -> Option<Movable> {
        if self.moving.as_ref().is_some_and(|last| time < last.since + PAUSE) {
            return None;
        }
        let known = self.usable(ino).find(|known| !self.is_above(known.id, parent))?;
        let parent = known.place.as_ref().map(|place| place.parent);
        Some(Movable { id: known.id, parent, lookups: known.lookups })
    }

    /// Begins the move of a directory's dentry to `parent`, if one may be risked.
    fn begin_move(
        &mut self,
        ino: Ino,
        parent: NodeId,
        Lookup { pid, time, movable, .. }: Lookup,
    ) -> Option<NodeId> {
        let Movable { id, .. } = self.movable(ino, parent, time).filter(|now| Some(*now) == movable)?;
        // Until the move is confirmed, the dentry's position in the kernel is unknown.
        self.set_retired(id, true);
        self.moving = Some(Move { id, pid: Some(pid), since: time });
        Some(id)
    }
}

impl References {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }

    pub(crate) fn len(&self) -> usize {
        self.table().inodes.len()
    }

    /// Counts a reply with an inode, and returns the node ID for it.
    pub(crate) fn add(&self, attr: &Attr, place: Option<Place>) -> NodeId {
        let mut table = self.table();
        let id = table.fitting(attr, place.as_ref()).unwrap_or_else(|| table.unused(attr));
        table.add(id, attr, place)
    }

    /// Like [`References::add`], for a lookup, which may make the kernel move a dentry.
    pub(crate) fn add_found(&self, attr: &Attr, place: Place, lookup: Lookup) -> NodeId {
        let mut table = self.table();
        let id = (lookup.given_before.filter(|_| table.ids(attr.ino).is_empty()))
            .or_else(|| table.fitting(attr, Some(&place)))
            .or_else(|| table.begin_move(attr.ino, place.parent, lookup))
            .unwrap_or_else(|| table.unused(attr));
        table.add(id, attr, Some(place))
    }

    /// Like [`References::add`], while the kernel opens a file handle: for the node ID in the handle, or for an ancestor.
    /// The kernel next looks up a directory by its name, and fails with `ESTALE` unless it gets the same node ID.
    pub(crate) fn add_by_handle(&self, id: Option<NodeId>, attr: &Attr) -> NodeId {
        let mut table = self.table();
        let id = id.or_else(|| table.fitting(attr, None)).unwrap_or_else(|| table.unused(attr));
        let known = table.enter(id);
        known.is_disconnected |= known.lookups == 0;
        table.add(id, attr, None)
    }

    /// Like [`References::add`], for a listing entry, which can only carry the inode's own number. Returns `false`, and
    /// counts nothing, if the inode needs an alias.
    pub(crate) fn add_listed(&self, attr: &Attr, place: Place) -> bool {
        let (mut table, id) = (self.table(), NodeId(attr.ino));
        let fits = table.ids(attr.ino).is_empty() || table.fitting(attr, Some(&place)) == Some(id);
        if fits {
            table.add(id, attr, Some(place));
        }
        fits
    }

    pub(crate) fn note_creation(&self, creation: Creation) {
        if let Some(reference) = self.table().inodes.get_mut(&creation.attr.ino) {
            reference.creation = Some(Box::new(creation));
        }
    }

    /// Returns the creation of a file once, unless another caller has found the file since.
    pub(crate) fn take_creation(&self, ino: Ino) -> Option<Creation> {
        let mut table = self.table();
        let reference = table.inodes.get_mut(&ino)?;
        let creation = reference.creation.take()?;
        matches!(reference.ids[..], [Known { lookups: 1, .. }]).then_some(*creation)
    }

    /// The node ID of the kernel's dentry at a place. Of a file's hard links, only the last one that the kernel was given is known.
    pub(crate) fn at(&self, place: &Place) -> Option<NodeId> {
        self.table().places.get(place).copied()
    }

    /// Whether the kernel may have hard links that [`References::at`] does not know.
    pub(crate) fn has_links(&self) -> bool {
        self.table().has_links
    }

    /// Notes that the kernel has used a node ID's dentry at a place, unless another one is known there.
    pub(crate) fn note_use(&self, id: NodeId, place: &Place) {
        let mut table = self.table();
        if !table.places.contains_key(place) {
            table.set_place(id, Some(place.clone()));
        }
    }

    /// Whether the kernel has a directory, but not below this parent.
    pub(crate) fn has_elsewhere(&self, attr: &Attr, place: &Place) -> bool {
        let table = self.table();
        let is_known = attr.kind == FileKind::Directory && !table.ids(attr.ino).is_empty();
        is_known && table.fitting(attr, Some(place)).is_none()
    }

    /// Whether the last lookup of the thread `pid` makes the kernel move a directory's dentry.
    pub(crate) fn is_moving(&self, pid: u32) -> bool {
        self.table().moving.as_ref().is_some_and(|moving| moving.pid == Some(pid))
    }

    /// The dentry of a directory that could be moved to `parent` at this time.
    pub(crate) fn movable(&self, ino: Ino, parent: NodeId, time: Duration) -> Option<Movable> {
        self.table().movable(ino, parent, time)
    }

    /// Moves no dentry for a while, as after a move that has failed.
    pub(crate) fn pause_moves(&self, Movable { id, .. }: Movable, since: Duration) {
        self.table().moving.get_or_insert(Move { id, pid: None, since }).since = since;
    }

    /// Whether finding an inode at a place would displace a directory's dentry, or give one another name.
    pub(crate) fn would_displace(&self, attr: &Attr, place: &Place) -> bool {
        let table = self.table();
        let is_directory = |ino| table.inodes.get(&ino).is_some_and(|reference| reference.is_directory);
        match table.places.get(place) {
            Some(there) if table.fitting(attr, Some(place)) == Some(*there) => false,
            Some(there) if is_directory(there.ino()) => true,
            _ => is_directory(attr.ino) && table.ids(attr.ino).iter().any(|known| known.place.is_some()),
        }
    }

    /// Notes a request of the thread `pid`, which may tell of a move.
    pub(crate) fn note_request(&self, pid: u32, op: &Op) {
        let mut table = self.table();
        let Some(moving) = table.moving.as_mut().filter(|moving| moving.pid == Some(pid)) else { return };
        moving.pid = None;
        let id = moving.id;
        if *op == (Op::GetAttr { ino: id.0 }) {
            table.moving = None;
            table.set_retired(id, false);
        }
    }

    /// Makes later lookups return a different node ID.
    pub(crate) fn retire(&self, id: NodeId) {
        self.table().set_retired(id, true);
    }

    /// Notes a node ID that an earlier engine gave the kernel, at an unknown place.
    pub(crate) fn enter_given_before(&self, id: NodeId) {
        self.table().enter(id);
    }

    /// Whether an inode is known not to be a directory.
    pub(crate) fn is_file(&self, ino: Ino) -> bool {
        self.table().inodes.get(&ino).is_some_and(|reference| reference.is_told && !reference.is_directory)
    }

    /// Whether any node ID of an inode is recorded.
    pub(crate) fn has(&self, ino: Ino) -> bool {
        !self.table().ids(ino).is_empty()
    }

    /// Like [`References::retire`], for a node ID that an earlier engine gave the kernel.
    pub(crate) fn retire_given_before(&self, id: NodeId) {
        self.table().enter(id).is_retired = true;
    }

    /// The kernel moves its dentry after a rename, whichever inode had the name at the service.
    pub(crate) fn rename(&self, old: Place, new: Place, exchange: bool) {
        let mut table = self.table();
        let (moved, other) = (table.places.get(&old).copied(), table.places.get(&new).copied());
        if let Some(moved) = moved {
            table.set_place(moved, Some(new));
        }
        if let Some(other) = other.filter(|_| exchange) {
            table.set_place(other, Some(old));
        }
    }

    pub(crate) fn place_of(&self, id: NodeId) -> Option<Place> {
        self.table().place_of(id).cloned()
    }

    pub(crate) fn drop_place(&self, id: NodeId) {
        self.table().set_place(id, None);
    }

    /// The node IDs of an inode that the kernel has from this process.
    pub(crate) fn ids_of(&self, ino: Ino) -> Vec<NodeId> {
        self.table().ids(ino).iter().filter(|known| known.lookups > 0).map(|known| known.id).collect()
    }

    /// Handles FUSE_FORGET by subtracting from the lookup count. `count` may exceed the known count, which omits the
    /// replies of an earlier engine.
    pub(crate) fn drop_some(&self, id: NodeId, count: u64) {
        let mut table = self.table();
        let Some(known) = table.known(id) else { return };
        known.lookups = known.lookups.saturating_sub(count);
        if known.lookups > 0 {
            return;
        }
        table.set_place(id, None);
        let ids = &mut table.inodes.entry(id.ino()).or_default().ids;
        ids.retain(|known| known.id != id);
        if ids.is_empty() {
            table.inodes.remove(&id.ino());
        }
    }

    /// The version that the kernel was last told of an inode.
    pub(crate) fn last_version(&self, ino: Ino) -> Option<u64> {
        self.table().inodes.get(&ino).map(|reference| reference.version)
    }

    /// The size that the kernel was last told of a file, or has given it by a write.
    pub(crate) fn last_size(&self, ino: Ino) -> Option<u64> {
        self.table().inodes.get(&ino).map(|reference| reference.size)
    }

    /// The size that the kernel has for certain of a file that is being opened.
    pub(crate) fn take_certain_size(&self, ino: Ino) -> u64 {
        let mut table = self.table();
        let Some(reference) = table.inodes.get_mut(&ino) else { return 0 };
        if std::mem::take(&mut reference.has_grown) { 0 } else { reference.size }
    }

    /// The kernel has extended a file to `end` by a write of its own.
    pub(crate) fn note_write(&self, ino: Ino, end: u64) {
        self.table().inodes.entry(ino).and_modify(|reference| {
            (reference.size, reference.size_max) = (reference.size.max(end), reference.size_max.max(end));
        });
    }

    /// The largest size that the kernel may have of a file.
    pub(crate) fn size_max(&self, ino: Ino) -> u64 {
        self.table().inodes.get(&ino).map_or(u64::MAX, |reference| reference.size_max)
    }

    /// Changes that size.
    pub(crate) fn update_size_max(&self, ino: Ino, update: impl FnOnce(u64) -> u64) {
        self.table()
            .inodes
            .entry(ino)
            .and_modify(|reference| reference.size_max = update(reference.size_max));
    }

    pub(crate) fn note_attr(&self, attr: &Attr) {
        self.table().note_attr(attr);
    }

    /// Marks an inode that this mount has created without a name (`O_TMPFILE`), or that it has given one.
    pub(crate) fn set_nameless(&self, ino: Ino, is_nameless: bool) {
        if let Some(reference) = self.table().inodes.get_mut(&ino) {
            reference.is_nameless = is_nameless;
        }
    }

    pub(crate) fn is_nameless(&self, ino: Ino) -> bool {
        self.table().inodes.get(&ino).is_some_and(|reference| reference.is_nameless)
    }
}
