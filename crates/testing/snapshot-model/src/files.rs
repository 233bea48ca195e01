//! Random calls of a mount, applied to the service and to the copy of its volume.

use anyhow::{bail, ensure};
use namespace::{
    Answer, Command, Commit, Content, Cred, ExtentRow, FallocateMode, NewKind, Owner, OwnerLimits, Query,
    RenameMode, Reply, Segment, SetAttr, SlotRef, XattrMode,
};
use random::Random;
use types::{BLOCK, Dseq, Errno, ExtentId, GroupId, Ino, LayoutId, Nanos, VolumeId};

use crate::disks::Page;
use crate::service::{NODE, Service};
use crate::tree::{Inode, Tree};

pub(crate) const CRED: Cred = Cred { uid: 0, gid: 0 };

/// A truncate leaves more map rows than this to reclaim.
const MANY_ROWS: u64 = 270;

/// An open session.
pub(crate) struct Mount {
    pub(crate) slot: SlotRef,
    extents: u64,
}

impl Mount {
    pub(crate) fn open(service: &mut Service, volume: VolumeId) -> anyhow::Result<Mount> {
        let Answer::NextSession(session) = service.ask(Query::NextSession { volume })? else {
            bail!("no session number")
        };
        let open =
            Command::OpenNumbered { volume, node: NODE, incarnation: service.incarnation, session, nonce: 1 };
        let Reply::Session(info) = service.run(open)? else { bail!("volume {volume} does not open") };
        Ok(Mount { slot: SlotRef { volume, session, epoch: info.epoch, slot: 0, seq: 0 }, extents: 0 })
    }

    pub(crate) fn send(&mut self, service: &mut Service, command: Command) -> anyhow::Result<Reply> {
        self.slot.seq += 1;
        service.send(Some(self.slot), command)
    }

    fn run(&mut self, service: &mut Service, command: Command) -> anyhow::Result<Reply> {
        let reply = self.send(service, command.clone())?;
        ensure!(!matches!(reply, Reply::Failed(_) | Reply::Fenced), "{command:?}: {reply:?}");
        Ok(reply)
    }

    /// Sets, counts or removes a user's quota. The check of the rows recounts the accounts of every volume and snapshot.
    fn change_quota(&mut self, service: &mut Service, random: &mut Random) -> anyhow::Result<()> {
        let [user, _] = Owner::both(CRED.uid, CRED.gid);
        let command = match random.below(8) {
            0 | 1 => Command::OwnerQuota(user, Some(OwnerLimits::default())),
            2 => Command::OwnerQuota(user, None),
            _ => Command::CountQuota { steps: 3 },
        };
        self.send(service, command).map(drop)
    }

    /// One random call.
    pub(crate) fn call(
        &mut self,
        service: &mut Service,
        tree: &mut Tree,
        random: &mut Random,
    ) -> anyhow::Result<()> {
        if random.percent(15) {
            self.change_quota(service, random)?;
        }
        let of_kind = |is_directory| {
            tree.inodes
                .iter()
                .filter(move |(_, inode)| inode.is_directory == is_directory)
                .map(|(ino, _)| *ino)
        };
        let (directories, files): (Vec<Ino>, Vec<Ino>) = (of_kind(true).collect(), of_kind(false).collect());
        let mut any_name = || (random.pick(&directories), vec![b'a' + random.below(6) as u8]);
        let (place, other) = (any_name(), any_name());
        let (parent, name) = place.clone();
        // A file that is open loses its name, but stays until the session ends.
        let (found, pinned) = (tree.names.get(&place).copied(), random.percent(30));
        let is_file = |ino: Ino| files.contains(&ino);
        match (random.below(10), found) {
            (0..=2, None) => {
                let is_directory = directories.len() < 4 && random.percent(30);
                let kind = if is_directory { NewKind::Directory } else { NewKind::File };
                let created = self.run(
                    service,
                    Command::Create { parent, name, kind, mode: 0o700, umask: 0, cred: CRED },
                )?;
                let Reply::Attr(attr) = created else { bail!("a create gives {created:?}") };
                ensure!(
                    tree.inodes.insert(attr.ino, Inode { is_directory, ..Inode::default() }).is_none(),
                    "a number is in use"
                );
                tree.names.insert(place, attr.ino);
            }
            (3, None) if !files.is_empty() => {
                let ino = random.pick(&files);
                self.run(service, Command::Link { ino, parent, name })?;
                tree.names.insert(place, ino);
            }
            (0 | 1, Some(ino)) if is_file(ino) => {
                self.run(service, Command::Unlink { parent, name, pinned, cred: CRED })?;
                tree.unlink(&place);
            }
            (0 | 1, Some(ino)) => {
                let is_empty = tree.names.keys().all(|(parent, _)| *parent != ino);
                let reply = self.send(service, Command::Rmdir { parent, name, pinned, cred: CRED })?;
                ensure!(matches!(reply, Reply::Failed(_)) != is_empty, "rmdir of {ino}: {reply:?}");
                if is_empty {
                    tree.unlink(&place);
                }
            }
            (2 | 3, Some(ino))
                if is_file(ino) && tree.names.get(&other).is_none_or(|old| is_file(*old) && *old != ino) =>
            {
                let (new_parent, new_name) = other.clone();
                self.run(
                    service,
                    Command::Rename {
                        parent,
                        name,
                        new_parent,
                        new_name,
                        mode: RenameMode::Replace,
                        pinned,
                        cred: CRED,
                    },
                )?;
                tree.unlink(&other);
                tree.names.insert(other, ino);
                tree.names.remove(&place);
            }
            _ if files.is_empty() => {}
            _ => self.change_file(service, tree, [random.pick(&files), random.pick(&files)], random)?,
        }
        Ok(())
    }

    fn change_file(
        &mut self,
        service: &mut Service,
        tree: &mut Tree,
        [ino, from]: [Ino; 2],
        random: &mut Random,
    ) -> anyhow::Result<()> {
        let source = tree.inodes[&from].clone();
        let file = tree.inodes.get_mut(&ino).expect("it was chosen from these");
        let (at, len) = (random.below(8), 1 + random.below(4));
        match random.below(40) {
            0 => self.write(service, ino, file, (0..MANY_ROWS).map(|row| (2 * row, 1)).collect())?,
            1..=18 => self.write(service, ino, file, vec![(at, len)])?,
            19..=25 => {
                let len = random.pick(&[0, at, 600]);
                let set = SetAttr { size: Some(len * BLOCK), ..SetAttr::default() };
                self.run(
                    service,
                    Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: CRED },
                )?;
                file.len = len;
                file.blocks.retain(|block, _| *block < len);
            }
            26..=28 => {
                let (mode, offset) = (FallocateMode::PunchHole, at * BLOCK);
                self.run(
                    service,
                    Command::Fallocate { ino, mode, offset, len: len * BLOCK, kill_priv: false },
                )?;
                file.blocks.retain(|block, _| !(at..at + len).contains(block));
            }
            29..=32 if from != ino && at + len <= source.len => {
                let (from_offset, to_offset) = (at * BLOCK, at * BLOCK);
                self.run(
                    service,
                    Command::CopyRange {
                        from,
                        from_offset,
                        to: ino,
                        to_offset,
                        len: len * BLOCK,
                        kill_priv: false,
                    },
                )?;
                file.len = file.len.max(at + len);
                file.blocks.retain(|block, _| !(at..at + len).contains(block));
                file.blocks.extend(source.blocks.range(at..at + len));
            }
            _ => {
                // One name is a prefix of the others, which the keys of their versions must keep apart.
                let name = random.pick(&[&b"user.a"[..], b"user.a\x01", b"user.ab"]).to_vec();
                if file.xattrs.remove(&name).is_some() && random.percent(50) {
                    self.run(service, Command::RemoveXattr { ino, name, cred: CRED })?;
                } else {
                    let value = random.draw().to_le_bytes().to_vec();
                    file.xattrs.insert(name.clone(), value.clone());
                    self.run(
                        service,
                        Command::SetXattr { ino, name, value, mode: XattrMode::Set, cred: CRED },
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Writes a page that is stored already to the start of a file, as deduplication does. Returns whether it was still there.
    pub(crate) fn revive(
        &mut self,
        service: &mut Service,
        ino: Ino,
        file: &mut Inode,
        (extent, page): Page,
    ) -> anyhow::Result<bool> {
        let Reply::Granted(grant) = self.run(service, Command::GrantWrite { ino })? else {
            bail!("no grant")
        };
        let segments = vec![Segment { start: 0, len: BLOCK as u32, extent, offset: (page * BLOCK) as u32 }];
        let (content, len) = (Content::Segments { extents: Vec::new(), segments }, file.len.max(1));
        let (size, mtime) = (len * BLOCK, Some(Nanos(i64::MAX)));
        let commit = Commit { ino, grant, applied: Dseq(1), content, size, mtime, kill_priv: false };
        match self.send(service, Command::Commit(commit))? {
            Reply::Failed(Errno::ESTALE | Errno::EINVAL) => return Ok(false),
            reply => ensure!(!matches!(reply, Reply::Failed(_) | Reply::Fenced), "a revival gives {reply:?}"),
        }
        file.len = len;
        file.blocks.insert(0, (extent, page));
        Ok(true)
    }

    /// Writes ranges of blocks, in extents of up to 200 ranges.
    fn write(
        &mut self,
        service: &mut Service,
        ino: Ino,
        file: &mut Inode,
        ranges: Vec<(u64, u64)>,
    ) -> anyhow::Result<()> {
        let Reply::Granted(grant) = self.run(service, Command::GrantWrite { ino })? else {
            bail!("no grant")
        };
        for (ranges, applied) in ranges.chunks(200).zip(1..) {
            self.extents += 1;
            let id = ExtentId { volume: self.slot.volume, session: self.slot.session, counter: self.extents };
            let (mut segments, mut filled) = (Vec::new(), 0);
            for (at, len) in ranges.iter().copied() {
                segments.push(Segment {
                    start: at * BLOCK,
                    len: (len * BLOCK) as u32,
                    extent: id,
                    offset: (filled * BLOCK) as u32,
                });
                file.blocks.extend((0..len).map(|block| (at + block, (id, filled + block))));
                (file.len, filled) = (file.len.max(at + len), filled + len);
            }
            let (plain_len, stored_len) = ((filled * BLOCK) as u32, (filled * BLOCK) as u32);
            let extents = vec![ExtentRow {
                id,
                group: GroupId(1),
                layout: LayoutId(0),
                codec: types::Codec::PLAIN,
                plain_len,
                stored_len,
                content_crc: 0,
                blob: None,
                packed: None,
            }];
            let (content, size) = (Content::Segments { extents, segments }, file.len * BLOCK);
            service.disks.put(id, (0..filled).map(|page| (id, page)).collect());
            self.run(
                service,
                Command::Commit(Commit {
                    ino,
                    grant,
                    applied: Dseq(applied),
                    content,
                    size,
                    // Capped to the present. The ctime tells a write after a rollback from one before it.
                    mtime: Some(Nanos(i64::MAX)),
                    kill_priv: false,
                }),
            )?;
        }
        Ok(())
    }
}
