//! What applications do, written like shell commands, and the record of the versions that they make and replace.

use std::collections::BTreeSet;

use anyhow::ensure;
use namespace::limits::INLINE_MAX;
use namespace::two_way::Name;
use namespace::{Command, FallocateMode, FileKind, NewKind, RenameMode, Reply, SetAttr, SetTime, XattrMode};
use random::Random;
use two_way::algorithm::CONFLICTS_DIRECTORY;
use types::Ino;

use crate::cluster::{Cluster, ROOT};
use crate::tree::{File, Tree, XATTR};

/// `give PATH N [M]` gives a file to the user with this ID plus N, and to the group plus M or N. The unique owners of `chown` are below it.
pub(crate) const USERS: u32 = 1 << 30;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Version {
    Content(u64),
    Owner(u32),
}

fn versions_of(file: &File) -> impl Iterator<Item = Version> + use<> {
    file.content
        .map(Version::Content)
        .into_iter()
        .chain((1..USERS).contains(&file.uid).then_some(Version::Owner(file.uid)))
}

/// The versions of both sites.
#[derive(Clone, Default)]
pub(crate) struct Versions {
    made: BTreeSet<Version>,
    /// A call has seen these, and changed or unlinked them.
    superseded: BTreeSet<Version>,
    calls: u32,
}

impl Versions {
    /// Runs a call. Returns whether it succeeded.
    pub(crate) fn call(&mut self, cluster: &mut Cluster, call: &str) -> bool {
        let words: Vec<&str> = call.split(' ').collect();
        let path = if words[0] == "mv" { words[2] } else { words[1] };
        if words[0] == "rm" {
            for entry in cluster.stat(path).map_or(Vec::new(), |dir| cluster.list(dir.ino)) {
                self.call(cluster, &format!("rm {path}/{}", entry.name.escape_ascii()));
            }
        }
        let look = |cluster: &Cluster| {
            BTreeSet::from_iter(cluster.stat(path).iter().flat_map(|attr| versions_of(&cluster.file(attr))))
        };
        let before = look(cluster);
        self.calls += 1;
        let is_done = run(cluster, &words, self.calls).is_some();
        let after = look(cluster);
        if words[0] != "swap" {
            self.superseded.extend(before.difference(&after));
        }
        if !["mv", "swap"].contains(&words[0]) {
            self.made.extend(after.difference(&before));
        }
        is_done
    }

    /// An administrator has deleted or changed files.
    pub(crate) fn discard(&mut self, before: &Tree, after: &Tree) {
        let changed = before.iter().filter(|(path, file)| after.get(*path) != Some(file));
        self.superseded.extend(changed.flat_map(|(_, file)| versions_of(file)));
    }

    /// Every version is current, superseded or kept, and there has never been another one.
    pub(crate) fn check(&self, tree: &Tree) -> anyhow::Result<()> {
        let seen: BTreeSet<Version> =
            tree.values().flat_map(versions_of).chain(self.superseded.clone()).collect();
        ensure!(seen.is_subset(&self.made), "a file had bytes that no site wrote");
        ensure!(
            self.made.is_subset(&seen),
            "lost versions: {:?}",
            Vec::from_iter(self.made.difference(&seen))
        );
        Ok(())
    }
}

fn succeeds(cluster: &mut Cluster, command: Command) -> Option<()> {
    (!matches!(cluster.call(command), Reply::Failed(_))).then_some(())
}

fn run(cluster: &mut Cluster, words: &[&str], unique: u32) -> Option<()> {
    let (Name { parent, name }, attr) = (cluster.locate(words[1])?, cluster.stat(words[1]));
    let number = |index: usize| words[index].parse::<u64>().expect("a number");
    let create =
        |kind| Command::Create { parent, name: name.clone(), kind, mode: 0o755, umask: 0, cred: ROOT };
    let set =
        |set| Some(Command::SetAttr { ino: attr?.ino, set, kill_priv: false, applied: None, cred: ROOT });
    let command = match words[0] {
        "mkdir" => create(NewKind::Directory),
        "symlink" => create(NewKind::Symlink(unique.to_string().into())),
        "put" | "write" => {
            let _exists = succeeds(cluster, create(NewKind::File));
            let ino = cluster.stat(words[1])?.ino;
            return match words[0] {
                "put" => write(cluster, ino, 0, words[2].as_bytes()),
                _ => write(cluster, ino, number(2), &random::content(unique.into(), number(3) as usize)),
            };
        }
        "truncate" => set(SetAttr { size: Some(number(2)), ..SetAttr::default() })?,
        "punch" | "allocate" => {
            let mode = if words[0] == "punch" { FallocateMode::PunchHole } else { FallocateMode::Allocate };
            Command::Fallocate { ino: attr?.ino, mode, offset: number(2), len: number(3), kill_priv: false }
        }
        "touch" => set(SetAttr { mtime: Some(SetTime::Now), ..SetAttr::default() })?,
        "chmod" => set(SetAttr { mode: u32::from_str_radix(words[2], 8).ok(), ..SetAttr::default() })?,
        "give" => {
            let id = |index| Some(USERS + number(index) as u32);
            set(SetAttr { uid: id(2), gid: id(words.len() - 1), ..SetAttr::default() })?
        }
        "chown" => {
            succeeds(cluster, set(SetAttr { uid: Some(unique), ..SetAttr::default() })?)?;
            let value = unique.to_string().into();
            Command::SetXattr { ino: attr?.ino, name: XATTR.into(), value, mode: XattrMode::Set, cred: ROOT }
        }
        "rm" if attr?.kind == FileKind::Directory => {
            Command::Rmdir { parent, name, pinned: true, cred: ROOT }
        }
        "rm" => Command::Unlink { parent, name, pinned: true, cred: ROOT },
        "ln" => cluster.locate(words[2]).zip(attr).map(|(Name { parent, name }, attr)| Command::Link {
            ino: attr.ino,
            parent,
            name,
        })?,
        "mv" | "swap" => {
            let mode = if words[0] == "mv" { RenameMode::Replace } else { RenameMode::Exchange };
            let Name { parent: new_parent, name: new_name } = cluster.locate(words[2])?;
            Command::Rename { parent, name, new_parent, new_name, mode, pinned: true, cred: ROOT }
        }
        "compact" => return attr.map(|attr| cluster.compact(attr.ino)),
        other => panic!("unknown call {other}"),
    };
    succeeds(cluster, command)
}

/// Writes inline if the file allows that, and else into an extent.
fn write(cluster: &mut Cluster, ino: Ino, at: u64, bytes: &[u8]) -> Option<()> {
    let (len, head) = (bytes.len() as u32, &bytes[..bytes.len().min(INLINE_MAX as usize)]);
    let command =
        |extent| Command::Write { ino, at: Some(at), len, head: head.into(), extent, kill_priv: false };
    succeeds(cluster, command(None)).or_else(|| {
        let extent = cluster.seal(bytes);
        succeeds(cluster, command(Some(extent)))
    })
}

/// A call that is likely to succeed, on few enough names that the sites often collide. `old` is the last call's file.
pub(crate) fn draw(cluster: &Cluster, random: &mut Random, old: &mut String) -> String {
    if random.percent(55) || cluster.stat(old).is_none() {
        *old = path(cluster, random, true);
    }
    let (other, new) = (path(cluster, random, true), path(cluster, random, false));
    let (at, len) = (random.pick(&[0, 0, 50, 4_000, 4_096, 5_000, 9_000]), random.pick(&[8, 8, 200, 4_200]));
    match random.below(28) {
        0..=2 => format!("write {new} {at} {len}"),
        3..=6 | 24..=26 => format!("write {old} {at} {len}"),
        7 => format!("put {new} same"),
        8..=10 => format!("mkdir {new}"),
        11..=14 => format!("mv {old} {new}"),
        15 => format!("swap {old} {other}"),
        16 => format!("ln {old} {new}"),
        17 | 18 => format!("rm {old}"),
        19 | 27 => format!("chown {old}"),
        20 => format!("{} {old}", random.pick(&["touch", "compact"])),
        21 => format!("symlink {new}"),
        _ => format!("{} {old} {at} {len}", random.pick(&["truncate", "truncate", "punch", "allocate"])),
    }
}

fn path(cluster: &Cluster, random: &mut Random, exists: bool) -> String {
    let (mut path, mut dir) = (String::new(), Ino::ROOT);
    loop {
        let mut entries = cluster.list(dir);
        entries.retain(|entry| entry.name != CONFLICTS_DIRECTORY.as_bytes() || random.percent(25));
        match entries.get(random.below(entries.len().max(1) as u64) as usize) {
            Some(entry) if entry.kind == FileKind::Directory && random.percent(60) => {
                (path, dir) = (format!("{path}{}/", entry.name.escape_ascii()), entry.ino);
            }
            Some(entry) if exists => return format!("{path}{}", entry.name.escape_ascii()),
            _ if random.percent(1) => return path + CONFLICTS_DIRECTORY,
            _ => return path + random.pick(&["a", "b", "c", "d"]),
        }
    }
}
