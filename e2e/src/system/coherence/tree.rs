//! The model: a directory tree in memory, on which each call comes to what POSIX and Linux say.

use std::collections::BTreeMap;

use random::content;
use rustix::io::Errno;

use super::call::{ATTRIBUTES, Aspect, Call, Mode, NAMES, On, Route, SLOTS, Span};
use super::lock::Held;
use super::outcome::{Kind, Outcome, Stamp};

/// A place in [`Tree::nodes`]; none is used again.
pub type Id = usize;

const ROOT: Id = 0;

/// What symbolic links lead to. It is no name of the test's.
pub const NOWHERE: &str = "nowhere";

struct Node {
    kind: Kind,
    mode: u32,
    links: u32,
    data: Vec<u8>,
    names: BTreeMap<u8, Id>,
    xattrs: BTreeMap<u8, Vec<u8>>,
    /// Descriptors on all clients.
    open: u32,
    /// It was made without a name, and may get one.
    is_new: bool,
    /// As it was seen last, and whether it was changed since. `None` if that cannot be told.
    seen: Option<(Stamp, bool)>,
}

impl Node {
    fn write(&mut self, at: u64, bytes: &[u8]) {
        let range = at as usize..at as usize + bytes.len();
        self.data.resize(self.data.len().max(range.end), 0);
        self.data[range].copy_from_slice(bytes);
    }
}

/// What all clients have to show.
pub struct Tree {
    nodes: BTreeMap<Id, Node>,
    next: Id,
    /// What each client has open.
    slots: Vec<[Option<Id>; SLOTS]>,
    /// The locks of open files, by client and slot.
    locks: BTreeMap<(usize, u8), (Id, Held)>,
}

type Result<T> = std::result::Result<T, Errno>;

fn node(kind: Kind, mode: u32) -> Node {
    let (data, names, xattrs) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    Node { kind, mode, links: 1, data, names, xattrs, open: 0, is_new: false, seen: None }
}

impl Tree {
    /// An empty directory, for so many clients.
    pub fn new(clients: usize) -> Tree {
        let nodes = BTreeMap::from([(ROOT, node(Kind::Directory, 0o700))]);
        Tree { nodes, next: ROOT + 1, slots: vec![[None; SLOTS]; clients], locks: BTreeMap::new() }
    }

    /// What a call of a client comes to, which the tree is changed by. `None` if it makes no sense: the slot is empty, or has a
    /// directory where a file is needed.
    pub fn run(&mut self, client: usize, call: &Call) -> Option<Outcome> {
        if let Some(slot) = call.slot()
            && !matches!(call, Call::Open { .. } | Call::OpenDir { .. } | Call::Nameless { .. })
        {
            self.slots[client][usize::from(slot)]?;
        }
        let done = match call {
            Call::Open { .. } | Call::OpenDir { .. } | Call::Nameless { .. } => self.open(client, call),
            Call::Close { slot } => {
                let id = self.slots[client][usize::from(*slot)].take()?;
                self.closed((client, *slot), id);
                Ok(())
            }
            Call::Lock { slot, scope, level } => {
                let (owner, id) = ((client, *slot), self.file(client, &On::Slot(*slot)).ok()?);
                let others = self.locks.iter().filter(|(other, (file, _))| **other != owner && *file == id);
                let others: Vec<Held> = others.map(|(_, (_, held))| *held).collect();
                self.locks.entry(owner).or_insert((id, Held::default())).1.set(*scope, *level, &others)
            }
            Call::MakeDir { path } => self.make(path, Kind::Directory, 0o700).map(|_| ()),
            Call::Symlink { path } => self.make(path, Kind::Symlink, 0o777).map(|link| {
                self.node(link).data = NOWHERE.as_bytes().to_vec();
            }),
            Call::Link { from, to } => self.find(client, from).and_then(|id| self.link(id, to)),
            Call::Rename { from, to, mode } => self.rename(from, to, *mode),
            Call::Unlink { path } => self.remove(path, false),
            Call::RemoveDir { path } => self.remove(path, true),
            Call::Chmod { on, mode } => self.followed(client, on).map(|id| {
                self.node(id).mode = *mode;
                self.change(id);
            }),
            Call::SetXattr { on, name, len, salt } => self.followed(client, on).map(|id| {
                self.node(id).xattrs.insert(*name, content(*salt, *len as usize));
                self.change(id);
            }),
            Call::RemoveXattr { on, name } => self.followed(client, on).and_then(|id| {
                self.node(id).xattrs.remove(name).ok_or(Errno::NODATA)?;
                self.change(id);
                Ok(())
            }),
            Call::Copy { from, span, to, to_at } => {
                return Some(match self.copy(from, *span, to, *to_at) {
                    Ok(bytes) => Outcome::Copied(bytes),
                    Err(errno) => Outcome::Failed(errno),
                });
            }
            Call::Look { on, aspect } => {
                return Some(match self.find(client, on) {
                    Ok(id) => self.look(id, *aspect),
                    Err(errno) => Outcome::Failed(errno),
                });
            }
            Call::Write { on, .. }
            | Call::Append { on, .. }
            | Call::Truncate { on, .. }
            | Call::Punch { on, .. }
            | Call::Allocate { on, .. } => match (self.file(client, on), on) {
                (Err(_), On::Slot(_)) => return None,
                (Err(errno), On::Path(_)) => Err(errno),
                (Ok(id), _) => {
                    self.change_data(id, call);
                    Ok(())
                }
            },
        };
        Some(done.map_or_else(Outcome::Failed, |()| Outcome::Done))
    }

    /// Notes how an inode was seen; an error says why that is wrong.
    pub fn note(&mut self, client: usize, on: &On, stamp: Stamp) -> std::result::Result<(), String> {
        let Ok(id) = self.find(client, on) else { return Ok(()) };
        match self.node(id).seen.replace((stamp, false)) {
            Some((before, false)) if before != stamp => {
                Err(format!("{before:?} became {stamp:?} by nothing"))
            }
            Some((before, true)) if before.ino != stamp.ino || stamp.ctime <= before.ctime => {
                Err(format!("{before:?} is {stamp:?} after a change"))
            }
            _ => Ok(()),
        }
    }

    /// The names of a directory, and whether each is one itself. Of anything else `None`.
    pub fn names_of(&self, path: &Route) -> Option<Vec<(u8, bool)>> {
        let dir = &self.nodes[&self.walk(&path.0).ok()?];
        let is_dir = |id: &Id| self.nodes[id].kind == Kind::Directory;
        (dir.kind == Kind::Directory)
            .then(|| dir.names.iter().map(|(name, id)| (*name, is_dir(id))).collect())
    }

    /// What a client has open, and whether it is a file.
    pub fn open_slots(&self, client: usize) -> impl Iterator<Item = (u8, Id, bool)> + '_ {
        let slots = (0..).zip(&self.slots[client]);
        slots.filter_map(|(slot, id)| id.map(|id| (slot, id, self.nodes[&id].kind == Kind::File)))
    }

    /// Whether something has no name any more, and gets none.
    pub fn is_removed(&self, id: Id) -> bool {
        self.nodes[&id].links == 0 && !self.nodes[&id].is_new
    }

    /// One of the names of what is open.
    pub fn path_of(&self, id: Id) -> Option<Route> {
        self.every_path().into_iter().find(|path| self.walk(&path.0) == Ok(id))
    }

    /// All paths, the folder of the test first.
    pub fn every_path(&self) -> Vec<Route> {
        let mut all = vec![Route::default()];
        let mut at = 0;
        while at < all.len() {
            let path = all[at].clone();
            for (name, _) in self.names_of(&path).unwrap_or_default() {
                all.push(Route([path.0.as_slice(), &[name]].concat()));
            }
            at += 1;
        }
        all
    }

    fn node(&mut self, id: Id) -> &mut Node {
        self.nodes.get_mut(&id).expect("what has a name or a descriptor is there")
    }

    /// The inode was changed by a call that moves its ctime.
    fn change(&mut self, id: Id) {
        if let Some((_, is_changed)) = &mut self.node(id).seen {
            *is_changed = true;
        }
    }

    fn walk(&self, names: &[u8]) -> Result<Id> {
        let mut at = ROOT;
        for name in names {
            let node = &self.nodes[&at];
            at = match node.kind {
                Kind::Directory => *node.names.get(name).ok_or(Errno::NOENT)?,
                // On the way it is followed.
                Kind::Symlink => return Err(Errno::NOENT),
                _ => return Err(Errno::NOTDIR),
            };
        }
        Ok(at)
    }

    /// The directory of a name, and the name.
    fn place(&self, path: &Route) -> Result<(Id, u8)> {
        let (name, dirs) = path.0.split_last().ok_or(Errno::BUSY)?;
        let dir = self.walk(dirs)?;
        match self.nodes[&dir].kind {
            Kind::Directory => Ok((dir, *name)),
            Kind::Symlink => Err(Errno::NOENT),
            _ => Err(Errno::NOTDIR),
        }
    }

    fn find(&self, client: usize, on: &On) -> Result<Id> {
        match on {
            On::Path(path) => self.walk(&path.0),
            On::Slot(slot) => self.slots[client][usize::from(*slot)].ok_or(Errno::BADF),
        }
    }

    /// The same through a symbolic link.
    fn followed(&self, client: usize, on: &On) -> Result<Id> {
        match self.find(client, on)? {
            id if self.nodes[&id].kind == Kind::Symlink => Err(Errno::NOENT),
            id => Ok(id),
        }
    }

    /// A file that is opened for reading and writing, or is open so.
    fn file(&self, client: usize, on: &On) -> Result<Id> {
        let id = self.find(client, on)?;
        match self.nodes[&id].kind {
            Kind::File => Ok(id),
            Kind::Symlink => Err(Errno::LOOP),
            _ => Err(Errno::ISDIR),
        }
    }

    /// Takes away what has neither a name nor a descriptor.
    fn drop_unused(&mut self, id: Id) {
        if self.nodes[&id].links == 0 && self.nodes[&id].open == 0 {
            self.nodes.remove(&id);
        }
    }

    fn closed(&mut self, owner: (usize, u8), id: Id) {
        self.locks.remove(&owner);
        self.node(id).open -= 1;
        self.drop_unused(id);
    }

    fn add(&mut self, new: Node) -> Id {
        self.next += 1;
        self.nodes.insert(self.next - 1, new);
        self.next - 1
    }

    fn make(&mut self, path: &Route, kind: Kind, mode: u32) -> Result<Id> {
        let (dir, name) = self.place(path)?;
        if self.nodes[&dir].names.contains_key(&name) {
            return Err(Errno::EXIST);
        }
        let id = self.add(node(kind, mode));
        self.node(dir).names.insert(name, id);
        self.change(dir);
        Ok(id)
    }

    fn open(&mut self, client: usize, call: &Call) -> Result<()> {
        let (slot, id) = match call {
            Call::Open { path, slot, create, exclusive, truncate } => {
                let there = self.place(path).map(|(dir, name)| self.nodes[&dir].names.get(&name).copied());
                // The test's own folder.
                let there = if path.0.is_empty() { Ok(Some(ROOT)) } else { there };
                let id = match there? {
                    None if *create => self.make(path, Kind::File, 0o600)?,
                    None => return Err(Errno::NOENT),
                    Some(_) if *create && *exclusive => return Err(Errno::EXIST),
                    Some(id) => self.file(client, &On::Path(path.clone())).map(|_| id)?,
                };
                if *truncate {
                    self.node(id).data.clear();
                    // One that was empty may stay as it was.
                    self.node(id).seen = None;
                }
                (slot, id)
            }
            Call::OpenDir { path, slot } => {
                let id = self.walk(&path.0)?;
                match self.nodes[&id].kind {
                    Kind::Directory => (slot, id),
                    _ => return Err(Errno::NOTDIR),
                }
            }
            Call::Nameless { dir, slot } => {
                match self.nodes[&self.followed(client, &On::Path(dir.clone()))?].kind {
                    Kind::Directory => {}
                    _ => return Err(Errno::NOTDIR),
                }
                (slot, self.add(Node { links: 0, is_new: true, ..node(Kind::File, 0o600) }))
            }
            _ => unreachable!("it opens nothing"),
        };
        self.node(id).open += 1;
        if let Some(before) = self.slots[client][usize::from(*slot)].replace(id) {
            self.closed((client, *slot), before);
        }
        Ok(())
    }

    fn link(&mut self, id: Id, to: &Route) -> Result<()> {
        let (dir, name) = self.place(to)?;
        if self.nodes[&dir].names.contains_key(&name) {
            return Err(Errno::EXIST);
        }
        if self.nodes[&id].kind == Kind::Directory {
            return Err(Errno::PERM);
        }
        if self.is_removed(id) {
            return Err(Errno::NOENT);
        }
        let linked = self.node(id);
        (linked.links, linked.is_new) = (linked.links + 1, false);
        self.node(dir).names.insert(name, id);
        self.change(dir);
        self.change(id);
        Ok(())
    }

    /// An inode loses a name.
    fn unname(&mut self, id: Id) {
        self.node(id).links -= 1;
        self.change(id);
        self.drop_unused(id);
    }

    fn remove(&mut self, path: &Route, is_rmdir: bool) -> Result<()> {
        let (dir, name) = self.place(path)?;
        let id = *self.nodes[&dir].names.get(&name).ok_or(Errno::NOENT)?;
        let is_dir = self.nodes[&id].kind == Kind::Directory;
        match is_rmdir {
            true if !is_dir => return Err(Errno::NOTDIR),
            true if !self.nodes[&id].names.is_empty() => return Err(Errno::NOTEMPTY),
            false if is_dir => return Err(Errno::ISDIR),
            _ => {}
        }
        self.node(dir).names.remove(&name);
        self.change(dir);
        self.unname(id);
        Ok(())
    }

    /// Whether `id` is `top`, or lies below it.
    fn lies_in(&self, id: Id, top: Id) -> bool {
        id == top || self.nodes[&top].names.values().any(|child| self.lies_in(id, *child))
    }

    fn rename(&mut self, from: &Route, to: &Route, mode: Mode) -> Result<()> {
        let (old, new) = (self.place(from)?, self.place(to)?);
        let there = |(dir, name): (Id, u8)| self.nodes[&dir].names.get(&name).copied();
        let moved = there(old).ok_or(Errno::NOENT)?;
        let replaced = match (there(new), mode) {
            (Some(_), Mode::NoReplace) => return Err(Errno::EXIST),
            (None, Mode::Exchange) => return Err(Errno::NOENT),
            (replaced, _) => replaced,
        };
        if self.lies_in(new.0, moved) {
            return Err(Errno::INVAL);
        }
        if replaced.is_some_and(|replaced| self.lies_in(old.0, replaced)) {
            return Err(if mode == Mode::Exchange { Errno::INVAL } else { Errno::NOTEMPTY });
        }
        if replaced == Some(moved) {
            return Ok(());
        }
        let is_dir = |id: Id| self.nodes[&id].kind == Kind::Directory;
        match replaced {
            Some(other) if mode == Mode::Exchange => {
                self.node(old.0).names.insert(old.1, other);
                self.change(other);
            }
            Some(other) => {
                match (is_dir(moved), is_dir(other)) {
                    (true, false) => return Err(Errno::NOTDIR),
                    (false, true) => return Err(Errno::ISDIR),
                    _ if !self.nodes[&other].names.is_empty() => return Err(Errno::NOTEMPTY),
                    _ => {}
                }
                self.node(old.0).names.remove(&old.1);
                self.unname(other);
            }
            None => _ = self.node(old.0).names.remove(&old.1),
        }
        self.node(new.0).names.insert(new.1, moved);
        [old.0, new.0, moved].into_iter().for_each(|id| self.change(id));
        Ok(())
    }

    fn change_data(&mut self, id: Id, call: &Call) {
        let node = self.node(id);
        match call {
            Call::Write { span, salt, .. } => node.write(span.at, &content(*salt, span.len as usize)),
            Call::Append { len, salt, .. } => node.data.extend(content(*salt, *len as usize)),
            Call::Truncate { size, .. } => node.data.resize(*size as usize, 0),
            Call::Punch { span: Span { at, len }, .. } => {
                let end = node.data.len().min((at + len) as usize);
                node.data.get_mut(*at as usize..end).into_iter().for_each(|hole| hole.fill(0));
                // Where there was nothing nothing changes.
                node.seen = None;
            }
            Call::Allocate { span: Span { at, len }, .. } => {
                let size = node.data.len().max((at + len) as usize);
                node.data.resize(size, 0);
                node.seen = None;
            }
            _ => unreachable!("it changes no data"),
        }
        self.change(id);
    }

    fn copy(&mut self, from: &Route, span: Span, to: &Route, to_at: u64) -> Result<u64> {
        let from = self.file(0, &On::Path(from.clone()))?;
        let to = self.file(0, &On::Path(to.clone()))?;
        let data = &self.nodes[&from].data;
        let end = data.len().min((span.at + span.len) as usize);
        let bytes = data.get(span.at as usize..end).unwrap_or_default().to_vec();
        let len = bytes.len() as u64;
        if len == 0 {
            return Ok(0);
        }
        if from == to && to_at + len > span.at && to_at < span.at + len {
            return Err(Errno::INVAL);
        }
        self.node(to).write(to_at, &bytes);
        self.change(to);
        Ok(len)
    }

    fn look(&self, id: Id, aspect: Aspect) -> Outcome {
        let node = &self.nodes[&id];
        let is_dir = node.kind == Kind::Directory;
        match aspect {
            Aspect::Attributes => Outcome::Attributes {
                kind: node.kind,
                mode: node.mode,
                links: if is_dir { 0 } else { node.links },
                size: if is_dir { 0 } else { node.data.len() as u64 },
            },
            Aspect::Content if is_dir => {
                let name =
                    |(name, id): (&u8, &Id)| (NAMES[usize::from(*name)].to_string(), self.nodes[id].kind);
                Outcome::Names(node.names.iter().map(name).collect())
            }
            Aspect::Content => Outcome::Bytes(node.data.clone()),
            Aspect::Xattrs => {
                let value = |(name, value): (&u8, &Vec<u8>)| {
                    (ATTRIBUTES[usize::from(*name)].to_string(), value.clone())
                };
                Outcome::Xattrs(node.xattrs.iter().map(value).collect())
            }
        }
    }
}
