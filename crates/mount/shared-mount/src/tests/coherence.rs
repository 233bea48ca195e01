//! Coherence: a call that has finished on one mount is visible to the next call on any other. Random calls are each
//! checked from another mount against an in-memory tree.

use std::collections::BTreeMap;

use namespace::{FallocateMode, FileKind, NewKind, SetAttr, XattrMode};
use test_support::settings::histories;
use types::{Errno, Ino};
use vfs::{Handle, Op, Outcome, RenameFlags};

use super::{Mount, READ_WRITE, World, pattern, random};

/// Calls of one run.
const STEPS: u64 = 2_500;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// The expected state of an inode.
#[derive(Clone, Default)]
struct Node {
    /// The entries, if the inode is a directory.
    names: Option<BTreeMap<&'static str, Ino>>,
    data: Vec<u8>,
    mode: u32,
    nlink: u32,
    xattrs: BTreeMap<&'static str, Vec<u8>>,
    /// The mount that has the inode open. Without one, the inode may vanish once it has no name.
    open: Option<usize>,
}

struct Tree(BTreeMap<Ino, Node>);

impl Tree {
    fn names(&mut self, dir: Ino) -> &mut BTreeMap<&'static str, Ino> {
        self.0.get_mut(&dir).and_then(|node| node.names.as_mut()).expect("a directory")
    }

    fn is_dir(&self, ino: Ino) -> bool {
        self.0[&ino].names.is_some()
    }

    fn is_empty(&self, ino: Ino) -> bool {
        self.0[&ino].names.as_ref().is_none_or(BTreeMap::is_empty)
    }

    /// Whether `ino` is `dir` or lies below it.
    fn lies_in(&self, ino: Ino, dir: Ino) -> bool {
        let below = |names: &BTreeMap<_, Ino>| names.values().any(|child| self.lies_in(ino, *child));
        ino == dir || self.0[&dir].names.as_ref().is_some_and(below)
    }

    /// An inode loses a name.
    fn drop_name(&mut self, ino: Ino) {
        let node = self.0.get_mut(&ino).expect("a node");
        node.nlink = if node.names.is_some() { 0 } else { node.nlink - 1 };
        if node.nlink == 0 && node.open.is_none() {
            self.0.remove(&ino);
        }
    }

    fn rename(&mut self, from: (Ino, &'static str), to: (Ino, &'static str)) -> Result<(), Errno> {
        let moved = *self.names(from.0).get(from.1).ok_or(Errno::ENOENT)?;
        let there = self.names(to.0).get(to.1).copied();
        if there == Some(moved) {
            return Ok(());
        }
        if self.is_dir(moved) && from.0 != to.0 && self.lies_in(to.0, moved) {
            return Err(Errno::EINVAL);
        }
        if let Some(there) = there {
            match (self.is_dir(moved), self.is_dir(there)) {
                (true, false) => return Err(Errno::ENOTDIR),
                (false, true) => return Err(Errno::EISDIR),
                _ if !self.is_empty(there) => return Err(Errno::ENOTEMPTY),
                _ => self.drop_name(there),
            }
        }
        self.names(from.0).remove(from.1);
        self.names(to.0).insert(to.1, moved);
        Ok(())
    }
}

/// Asserts that a mount shows an inode as the model expects.
async fn look(mount: &Mount, tree: &Tree, ino: Ino, what: &str) {
    let node = &tree.0[&ino];
    let attr = mount.attr(ino).await.unwrap_or_else(|error| panic!("{what}: {ino} is {error}"));
    assert_eq!(attr.mode, node.mode, "{what}: mode of {ino}");
    if let Some(names) = &node.names {
        let names: Vec<_> = names.iter().map(|(name, ino)| ((*name).to_string(), *ino)).collect();
        assert_eq!(mount.names(ino).await, Ok(names), "{what}: names of {ino}");
    } else {
        assert_eq!((attr.nlink, attr.size), (node.nlink, node.data.len() as u64), "{what}: {ino}");
        let read = mount.read(ino, 0, node.data.len() as u32 + 9).await;
        assert!(read.as_ref() == Ok(&node.data), "{what}: bytes of {ino}");
        assert_eq!(mount.attr(ino).await, Ok(attr), "{what}: a read changes nothing of {ino}");
    }
    let names: Vec<Vec<u8>> = node.xattrs.keys().map(|name| name.as_bytes().to_vec()).collect();
    assert_eq!(mount.run(Op::ListXattr { ino }).await, Ok(Outcome::Names(names)), "{what}: {ino}");
    for (name, value) in &node.xattrs {
        let found = mount.run(Op::GetXattr { ino, name: name.as_bytes().to_vec() }).await;
        assert_eq!(found, Ok(Outcome::Bytes(value.clone())), "{what}: {name} of {ino}");
    }
}

/// Random calls on so many mounts.
async fn run(count: usize, seed: u64) {
    let world = World::new();
    let mut mounts = Vec::new();
    for _ in 0..count {
        mounts.push(world.mount().await);
    }
    let mut draw = random(seed);
    let root = Node { names: Some(BTreeMap::new()), mode: 0o777, nlink: 2, ..Node::default() };
    let mut tree = Tree(BTreeMap::from([(Ino::ROOT, root)]));
    for step in 0..STEPS {
        let at = draw(count as u64) as usize;
        let (mount, other) = (&mounts[at], &mounts[(at + 1 + draw(count as u64 - 1) as usize) % count]);
        let mut pick = |dirs: bool| {
            let some: Vec<Ino> = tree.0.keys().copied().filter(|ino| tree.is_dir(*ino) == dirs).collect();
            (!some.is_empty()).then(|| some[draw(some.len() as u64) as usize])
        };
        // Only linked inodes get new names. An unlinked open file is still read and written.
        let (dir, to, file) = (pick(true).expect("the root"), pick(true).expect("the root"), pick(false));
        let (name, new) = (NAMES[draw(6) as usize], NAMES[draw(6) as usize]);
        let bytes = |name: &str| name.as_bytes().to_vec();
        let kind = draw(20);
        let what = format!("seed {seed}, {count} mounts, step {step}, call {kind}");
        let (handle, mut touched) = (Handle::new(READ_WRITE, 0, 0), vec![dir, to]);
        match (kind, file) {
            (0..=3, _) => {
                let is_dir = kind == 3;
                let expected = if tree.names(dir).contains_key(name) { Err(Errno::EEXIST) } else { Ok(()) };
                let (new_kind, open) = match is_dir {
                    true => (NewKind::Directory, None),
                    false => (NewKind::File, Some(READ_WRITE)),
                };
                let (parent, name_bytes) = (dir, bytes(name));
                let made = mount
                    .run(Op::Create {
                        parent,
                        name: name_bytes,
                        kind: new_kind,
                        mode: 0o750,
                        umask: 0o22,
                        open,
                    })
                    .await;
                let attr = match made {
                    Ok(Outcome::Created { attr, .. } | Outcome::Entry { attr, .. }) => Ok(attr),
                    Err(errno) => Err(errno),
                    other => panic!("{what}: {other:?}"),
                };
                assert_eq!(attr.map(|_| ()), expected, "{what}: create {name}");
                if let Ok(attr) = attr {
                    assert_eq!(attr.kind == FileKind::Directory, is_dir);
                    // Every third stays open.
                    let open = (!is_dir && draw(3) == 0).then_some(at);
                    if open.is_none() {
                        mount.forget(attr.ino).await;
                    }
                    let names = is_dir.then(BTreeMap::new);
                    let nlink = if is_dir { 2 } else { 1 };
                    tree.0.insert(attr.ino, Node { names, mode: 0o750, nlink, open, ..Node::default() });
                    tree.names(dir).insert(name, attr.ino);
                    touched.push(attr.ino);
                }
            }
            (4, _) => {
                let found = tree.names(dir).get(name).copied();
                let expected = match found {
                    None => Err(Errno::ENOENT),
                    Some(ino) if tree.is_dir(ino) => Err(Errno::EISDIR),
                    Some(_) => Ok(Outcome::Done),
                };
                assert_eq!(
                    mount.run(Op::Unlink { parent: dir, name: bytes(name) }).await,
                    expected,
                    "{what}"
                );
                if let (Some(ino), Ok(_)) = (found, expected) {
                    tree.names(dir).remove(name);
                    tree.drop_name(ino);
                }
            }
            (5, _) => {
                let found = tree.names(dir).get(name).copied();
                let expected = match found {
                    None => Err(Errno::ENOENT),
                    Some(ino) if !tree.is_dir(ino) => Err(Errno::ENOTDIR),
                    Some(ino) if !tree.is_empty(ino) => Err(Errno::ENOTEMPTY),
                    Some(_) => Ok(Outcome::Done),
                };
                assert_eq!(mount.run(Op::Rmdir { parent: dir, name: bytes(name) }).await, expected, "{what}");
                if let (Some(ino), Ok(_)) = (found, expected) {
                    tree.names(dir).remove(name);
                    tree.drop_name(ino);
                }
            }
            (6..=8, _) => {
                let rename = Op::Rename {
                    parent: dir,
                    name: bytes(name),
                    new_parent: to,
                    new_name: bytes(new),
                    flags: RenameFlags::default(),
                };
                let done = mount.run(rename).await.map(|outcome| assert_eq!(outcome, Outcome::Done));
                assert_eq!(done, tree.rename((dir, name), (to, new)), "{what}: {dir} {name} to {to} {new}");
            }
            (9, Some(ino)) if tree.0[&ino].nlink > 0 => {
                let linked = mount.run(Op::Link { ino, parent: to, name: bytes(new) }).await;
                if tree.names(to).contains_key(new) {
                    assert_eq!(linked, Err(Errno::EEXIST), "{what}");
                } else {
                    assert!(matches!(linked, Ok(Outcome::Entry { .. })), "{what}: {linked:?}");
                    if tree.0[&ino].open != Some(at) {
                        mount.forget(ino).await;
                    }
                    tree.names(to).insert(new, ino);
                    tree.0.get_mut(&ino).expect("a file").nlink += 1;
                }
            }
            (10..=15, Some(ino)) => {
                let node = tree.0.get_mut(&ino).expect("a file");
                let most = [50, 3_000, 20_000][draw(3) as usize];
                let len = 1 + draw(most) as usize;
                let (data, size) = (pattern(len, step), node.data.len());
                let from = if kind < 13 { size } else { draw(size as u64 + 5_000) as usize };
                let written = match kind {
                    ..13 => mount.append(ino, &data).await,
                    _ => mount.write(ino, from as u64, &data).await,
                };
                assert_eq!(written, Ok(len as u32), "{what}");
                node.data.resize(size.max(from + len), 0);
                node.data[from..from + len].copy_from_slice(&data);
            }
            (16, Some(ino)) => {
                let node = tree.0.get_mut(&ino).expect("a file");
                let (size, mode) = (draw(30_000), draw(0o777) as u32);
                let set = SetAttr { size: Some(size), mode: Some(mode), ..SetAttr::default() };
                let set = mount.run(Op::SetAttr { ino, set, kill_priv: false }).await;
                assert!(matches!(set, Ok(Outcome::Attr { .. })), "{what}: {set:?}");
                node.data.resize(size as usize, 0);
                node.mode = mode;
            }
            (17, Some(ino)) => {
                let node = tree.0.get_mut(&ino).expect("a file");
                let (offset, len) = (draw(20_000), 1 + draw(9_000));
                let punch = Op::Fallocate { ino, handle, mode: FallocateMode::PunchHole, offset, len };
                assert_eq!(mount.run(punch).await, Ok(Outcome::Done), "{what}");
                let end = node.data.len().min((offset + len) as usize);
                node.data.get_mut(offset as usize..end).into_iter().for_each(|hole| hole.fill(0));
            }
            (18, Some(ino)) => {
                let node = tree.0.get_mut(&ino).expect("a file");
                let name = ["user.one", "user.two"][draw(2) as usize];
                let name_bytes = bytes(name);
                let (op, expected) = match draw(3) {
                    0 => (
                        Op::RemoveXattr { ino, name: name_bytes },
                        node.xattrs.remove(name).map_or(Err(Errno::ENODATA), |_| Ok(Outcome::Done)),
                    ),
                    _ => {
                        let value = pattern(draw(2_000) as usize, step);
                        node.xattrs.insert(name, value.clone());
                        let mode = XattrMode::Set;
                        (
                            Op::SetXattr { ino, name: name_bytes, value, mode, in_group: None },
                            Ok(Outcome::Done),
                        )
                    }
                };
                assert_eq!(mount.run(op).await, expected, "{what}");
            }
            _ => {
                // No window counts as busy after this.
                world.clock.advance(std::time::Duration::from_secs(2));
                mount.shared.tidy().await;
                // A file that was open is closed.
                let open = file.filter(|ino| tree.0[ino].open.is_some());
                if let Some(ino) = open {
                    let node = tree.0.get_mut(&ino).expect("a file");
                    let by = node.open.take().expect("it is open");
                    mounts[by].forget(ino).await;
                    if node.nlink == 0 {
                        tree.0.remove(&ino);
                    }
                }
            }
        }
        touched.extend(file);
        // An unlinked open file is checked on the mount that has it open.
        for ino in touched {
            let Some(node) = tree.0.get(&ino) else { continue };
            let from = if node.nlink == 0 { &mounts[node.open.expect("else it is gone")] } else { other };
            look(from, &tree, ino, &what).await;
        }
        if step % 500 == 0 {
            world.check();
        }
    }
    for (at, mount) in mounts.iter().enumerate() {
        let all: Vec<Ino> = tree.0.keys().copied().collect();
        for ino in all {
            if tree.0[&ino].nlink > 0 || tree.0[&ino].open == Some(at) {
                look(mount, &tree, ino, &format!("seed {seed}, at the end")).await;
            }
        }
    }
    world.check();
}

#[tokio::test]
async fn two_mounts_see_what_each_other_does() {
    for seed in histories(1..3) {
        run(2, seed).await;
    }
}

#[tokio::test]
async fn four_mounts_see_what_each_other_does() {
    for seed in histories(5..7) {
        run(4, seed).await;
    }
}
