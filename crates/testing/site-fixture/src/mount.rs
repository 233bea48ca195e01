//! An exclusive mount, and its random calls.

use std::sync::Arc;

use extents::Extents;
use namespace::{
    Answer, Attr, Command, Commit, Content, Expected, FallocateMode, FileKind, Intent, Journaled,
    LoggedWrite, NewKind, Owner, OwnerLimits, Query, RenameMode, Reply, Segment, SessionInfo, SetAttr,
    SlotRef, ValueKind, XattrMode,
};
use random::{Random, content};
use types::{Dseq, Errno, Ino, Nanos, VolumeId};

use crate::cluster::{Cluster, NODE, ROOT};
use crate::tree::names;

/// Random offsets and lengths are below this.
const SPAN: u64 = 12_000;

/// A session that sends the commands of an exclusive mount.
pub struct Mount {
    cluster: Arc<Cluster>,
    session: SessionInfo,
    extents: Extents,
    seq: u64,
    /// The file that it has last created without a name.
    nameless: Option<Ino>,
}

impl Mount {
    /// Mounts a volume.
    pub fn open(cluster: &Arc<Cluster>, volume: VolumeId) -> Result<Mount, Errno> {
        let info = cluster.metadata().volume(volume);
        let Answer::NextSession(session) = cluster.metadata().ask(Query::NextSession { volume }) else {
            panic!("no number")
        };
        let extents = cluster.open(&info, session);
        match cluster
            .metadata()
            .send(None, Command::OpenAdopting { volume, node: NODE, incarnation: 1, session, nonce: 1 })
        {
            Reply::Session(session) => {
                Ok(Mount { cluster: Arc::clone(cluster), session, extents, seq: 0, nameless: None })
            }
            Reply::Failed(errno) => Err(errno),
            other => panic!("{other:?}"),
        }
    }

    /// Runs a command in the session. Its link target or attribute value is encrypted first, if the volume asks for that.
    pub fn call(&mut self, mut command: Command) -> Reply {
        match &mut command {
            Command::Create { kind: NewKind::Symlink(target), .. } => {
                self.extents.encrypt_value(ValueKind::LinkTarget, target).unwrap();
            }
            Command::SetXattr { name, value, .. } => {
                self.extents.encrypt_value(ValueKind::Xattr(name), value).unwrap();
            }
            _ => {}
        }
        let (SessionInfo { volume, session, epoch, .. }, mut metadata) =
            (self.session, self.cluster.metadata());
        self.seq += 1;
        let commands = vec![Journaled { time: Nanos(metadata.time), expected: Expected::Reply, command }];
        match metadata.send(
            Some(SlotRef { volume, session, epoch, slot: 0, seq: self.seq }),
            Command::Journal { commands },
        ) {
            Reply::Journaled { mut replies, .. } => *replies.remove(0).0,
            other => panic!("{other:?}"),
        }
    }

    /// Creates an inode with a name.
    pub fn create(&mut self, parent: Ino, name: &str, kind: NewKind) -> Ino {
        match self.call(Command::Create {
            parent,
            name: name.into(),
            kind,
            mode: 0o755,
            umask: 0,
            cred: ROOT,
        }) {
            Reply::Attr(attr) => attr.ino,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a symbolic link in the root, and gives the root an attribute. Both have this value.
    pub fn link_and_label(&mut self, name: &str, value: &[u8]) {
        self.create(Ino::ROOT, name, NewKind::Symlink(value.to_vec()));
        let (ino, name, value) = (Ino::ROOT, format!("user.{name}").into_bytes(), value.to_vec());
        assert_eq!(
            self.call(Command::SetXattr { ino, name, value, mode: XattrMode::Set, cred: ROOT }),
            Reply::Done
        );
    }

    fn attr(&self, ino: Ino) -> Option<Attr> {
        match self.cluster.metadata().ask(Query::GetAttr { volume: self.session.volume, ino }) {
            Answer::Attr(attr) => Some(attr),
            _ => None,
        }
    }

    /// Writes one extent, with a map row for each `row_len` bytes.
    pub async fn write(&mut self, ino: Ino, start: u64, bytes: &[u8], row_len: usize) -> Reply {
        let extent = self.extents.seal(bytes).await.unwrap();
        let segment = |(chunk, offset): (&[u8], u32)| Segment {
            start: start + u64::from(offset),
            len: chunk.len() as u32,
            extent: extent.id,
            offset,
        };
        let segments = bytes.chunks(row_len).zip((0..).step_by(row_len)).map(segment).collect();
        self.commit(ino, start + bytes.len() as u64, Content::Segments { extents: vec![extent], segments })
    }

    /// Writes one extent, with a hole after each of its bytes.
    pub async fn write_scattered(&mut self, ino: Ino, start: u64, bytes: &[u8]) -> Reply {
        let extent = self.extents.seal(bytes).await.unwrap();
        let segment =
            |offset: u32| Segment { start: start + 2 * u64::from(offset), len: 1, extent: extent.id, offset };
        let segments = (0..bytes.len() as u32).map(segment).collect();
        self.commit(
            ino,
            start + 2 * bytes.len() as u64,
            Content::Segments { extents: vec![extent], segments },
        )
    }

    fn commit(&mut self, ino: Ino, end: u64, content: Content) -> Reply {
        let Attr { grant, applied, size, .. } = self.attr(ino).unwrap();
        let (applied, size, mtime) = (Dseq(applied.0 + 1), size.max(end), Some(Nanos(i64::MAX)));
        self.call(Command::Commit(Commit { ino, grant, applied, content, size, mtime, kill_priv: false }))
    }

    /// Makes random calls, many of which fail.
    pub async fn work(&mut self, random: &mut Random, calls: u64) {
        for _ in 0..calls {
            let all = names(&self.cluster.metadata(), self.session.volume);
            let of_kind =
                |kind| all.iter().filter(move |(.., attr)| attr.kind == kind).map(|(.., attr)| attr.ino);
            let dir = random.pick(&of_kind(FileKind::Directory).collect::<Vec<_>>());
            let files: Vec<Ino> = of_kind(FileKind::File)
                .chain(self.nameless.filter(|ino| self.attr(*ino).is_some()))
                .collect();
            let (parent, name, attr) = all[random.below(all.len() as u64) as usize].clone();
            match random.below(10) {
                0..4 if !files.is_empty() => self.change_data(random, &files).await,
                4..6 => _ = self.call(change_attributes(random, attr.ino, dir)),
                _ => self.change_names(random, (parent, name, attr.ino), dir),
            }
        }
    }

    fn change_names(&mut self, random: &mut Random, (parent, name, ino): (Ino, Vec<u8>, Ino), dir: Ino) {
        let (new_name, pinned, cred) = (vec![random.pick(b"abcd")], random.percent(20), ROOT);
        let create =
            |kind| Command::Create { parent: dir, name: new_name.clone(), kind, mode: 0o750, umask: 0, cred };
        let command = match random.below(18) {
            0..3 => create(NewKind::File),
            3..6 => create(NewKind::Directory),
            6 => create(NewKind::Symlink(random.draw().to_string().into())),
            7 => create(NewKind::CharDevice(random.draw() as u32)),
            8 => Command::CreateNameless { parent: dir, mode: 0o600, umask: 0, cred },
            9..11 => Command::Link {
                ino: random.pick(&[ino, self.nameless.unwrap_or(ino)]),
                parent: dir,
                name: new_name,
            },
            11..13 => Command::Unlink { parent, name, pinned, cred },
            13 => Command::Rmdir { parent, name, pinned, cred },
            _ => {
                let mode = random.pick(&[RenameMode::Replace, RenameMode::Replace, RenameMode::Exchange]);
                Command::Rename { parent, name, new_parent: dir, new_name, mode, pinned, cred }
            }
        };
        if let Reply::Attr(Attr { ino, nlink: 0, .. }) = self.call(command) {
            self.nameless = Some(ino);
        }
    }

    /// Logs synced writes as an intent.
    pub fn log(&mut self, ino: Ino, mut writes: Vec<LoggedWrite>) -> Reply {
        let cipher = self.extents.key().map(|key| extents::encrypt_writes(key, ino, &mut writes));
        self.call(Command::Intent(Intent { ino, grant: self.attr(ino).unwrap().grant, writes, cipher }))
    }

    async fn change_data(&mut self, random: &mut Random, files: &[Ino]) {
        let (ino, offset, len) =
            (random.pick(files), random.below(SPAN) * random.below(3), 1 + random.below(SPAN));
        let (attr, bytes, kill_priv) = (self.attr(ino).unwrap(), content(random.draw(), len as usize), false);
        match random.below(16) {
            // So many rows that a truncation leaves them to reclaim.
            0 => self.write(ino, offset, &content(random.draw(), 2_080), 8).await,
            1..3 if !self.extents.is_encrypted() => {
                let size = attr.size.max(len % 4_097);
                self.commit(ino, size, Content::Inline(content(random.draw(), size as usize)))
            }
            3..5 => {
                let first = attr.applied.0 + random.below(4);
                let write = |dseq| LoggedWrite {
                    dseq: Dseq(dseq),
                    offset,
                    time: Nanos(1),
                    kill_priv,
                    data: content(len + dseq, 9),
                };
                self.log(ino, (first..first + 2).map(write).collect())
            }
            5..8 => self.call(set_attr(ino, SetAttr { size: Some(offset), ..SetAttr::default() })),
            8..11 => {
                let mode = random.pick(&[
                    FallocateMode::AllocateKeepSize,
                    FallocateMode::PunchHole,
                    FallocateMode::Zero,
                ]);
                self.call(Command::Fallocate { ino, mode, offset, len, kill_priv })
            }
            11 => {
                let (from, from_offset) = (random.pick(files), random.below(SPAN));
                self.call(Command::CopyRange {
                    from,
                    from_offset,
                    to: ino,
                    to_offset: offset,
                    len,
                    kill_priv,
                })
            }
            12 => self.call(Command::GrantWrite { ino }),
            _ => self.write(ino, offset, &bytes, 5_000).await,
        };
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let SessionInfo { volume, session, .. } = self.session;
            self.cluster.metadata().send(None, Command::CloseSession { volume, session });
        }
    }
}

fn set_attr(ino: Ino, set: SetAttr) -> Command {
    Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: ROOT }
}

fn change_attributes(random: &mut Random, ino: Ino, dir: Ino) -> Command {
    let name =
        random.pick(&["user.a", "user.b", "system.posix_acl_access", "system.posix_acl_default"]).into();
    let (limit, id) = (Some((1 << 30) + random.below(100)), Some(random.below(2) as u32));
    match random.below(11) {
        0..3 => Command::SetXattr { ino, name, value: acl(random), mode: XattrMode::Set, cred: ROOT },
        3 => Command::RemoveXattr { ino, name, cred: ROOT },
        4 => set_attr(ino, SetAttr { mode: Some(random.below(0o10000) as u32), ..SetAttr::default() }),
        5 => set_attr(ino, SetAttr { uid: id, gid: id, ..SetAttr::default() }),
        6 => Command::SetQuota { dir, bytes: limit, inodes: limit },
        7 => Command::RemoveQuota { dir },
        8 => Command::CountQuota { steps: random.pick(&[2, 1_000]) },
        _ => {
            let limits = random.percent(50).then(|| OwnerLimits { bytes: limit, ..OwnerLimits::default() });
            Command::OwnerQuota(random.pick(&Owner::both(1, 1)), limits)
        }
    }
}

/// An ACL with the owner, one user, the group, the mask and the others.
pub fn acl(random: &mut Random) -> Vec<u8> {
    let entries = [1, 2, 4, 16, 32].map(|tag| [tag, 0, random.below(8) as u8, 0, 9, 0, 0, 0]);
    [&[2, 0, 0, 0], entries.as_flattened()].concat()
}
