//! The system calls of the simulated application.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use clock::SimClock;
use namespace::{Cred, FallocateMode, NewKind, SetAttr, SetTime};
use random::Random;
use types::{Ino, Nanos};
use vfs::{Ctx, Handle, Op, OpenFlags, Outcome, ReadFlags, RenameFlags, Vfs, WriteFlags};

use super::model::{CELL, CELLS, File};

const FILES: usize = 2;

pub(super) struct Workload {
    /// What the mount is doing.
    pub(super) operation: &'static str,
    random: Random,
    /// `None` while a file is being replaced.
    files: [Option<File>; FILES],
    /// The files that have not been verified since the last power cut.
    lost_memory: [bool; FILES],
    /// The number of the last write or temporary file.
    tag: u32,
}

fn flags() -> OpenFlags {
    OpenFlags { read: true, write: true, ..OpenFlags::default() }
}

async fn call(vfs: &Vfs, op: Op) -> anyhow::Result<Outcome> {
    let ctx = Ctx { cred: Cred { uid: 0, gid: 0 }, pid: 0, unique: 0, resent: false };
    vfs.handle(op, ctx).await.map_err(anyhow::Error::msg)
}

impl Workload {
    pub(super) fn new(seed: u64) -> Workload {
        let (random, files) = (Random::new(seed), [const { None }; FILES]);
        Workload { operation: "recovery", random, files, lost_memory: [false; FILES], tag: 0 }
    }

    pub(super) fn lose_memory(&mut self) {
        self.lost_memory = [true; FILES];
    }

    /// Verifies the files and then changes them. Returns only with a violation.
    pub(super) async fn run(&mut self, vfs: Arc<Vfs>, clock: &SimClock) -> anyhow::Result<()> {
        for number in 0..FILES {
            self.verify(&vfs, number).await?;
        }
        loop {
            clock.advance(Duration::from_millis(1));
            let number = self.random.below(FILES as u64) as usize;
            self.tag += 1;
            match (&self.files[number], self.random.below(100)) {
                (None, _) | (_, 0..3) => self.replace(&vfs, number).await?,
                (_, 3..12) => {
                    let vfs = Arc::clone(&vfs);
                    tokio::spawn(async move { vfs.flush_accepted().await });
                    tokio::task::yield_now().await;
                }
                (Some(file), 12..22) => {
                    let (vfs, handle) = (Arc::clone(&vfs), Handle::new(flags(), 0, 0));
                    let sync = Op::Fsync { ino: file.ino, handle, data_only: false };
                    tokio::spawn(async move { call(&vfs, sync).await });
                    tokio::task::yield_now().await;
                }
                _ => self.change(&vfs, number).await?,
            }
        }
    }

    async fn verify(&mut self, vfs: &Vfs, number: usize) -> anyhow::Result<()> {
        if let Some(file) = &mut self.files[number] {
            let (ino, handle) = (file.ino, Handle::new(flags(), 0, 0));
            let flags = ReadFlags { keeps_atime: true, ..ReadFlags::default() };
            let bytes =
                call(vfs, Op::Read { ino, handle, offset: 0, len: (CELLS * CELL) as u32, flags }).await?;
            let (Outcome::Bytes(bytes), Outcome::Attr { attr, .. }) =
                (bytes, call(vfs, Op::GetAttr { ino }).await?)
            else {
                bail!("unexpected outcome");
            };
            file.verify(&attr, &bytes, self.lost_memory[number])?;
        }
        self.lost_memory[number] = false;
        Ok(())
    }

    /// Renames a new file over one that may have intents and is still open.
    async fn replace(&mut self, vfs: &Vfs, number: usize) -> anyhow::Result<()> {
        (self.operation, self.files[number]) = ("replace", None);
        let (parent, name, new_name) =
            (Ino::ROOT, format!("new{}", self.tag).into_bytes(), vec![b'a' + number as u8]);
        let (kind, open) = (NewKind::File, Some(flags()));
        let create = Op::Create { parent, name: name.clone(), kind, mode: 0o644, umask: 0, open };
        let Outcome::Created { attr, handle, .. } = call(vfs, create).await? else {
            bail!("unexpected outcome")
        };
        call(vfs, Op::Rename { parent, name, new_parent: parent, new_name, flags: RenameFlags::default() })
            .await?;
        call(vfs, Op::FsyncDir { ino: parent, handle, data_only: false }).await?;
        self.files[number] = Some(File::empty(attr.ino));
        Ok(())
    }

    async fn change(&mut self, vfs: &Vfs, number: usize) -> anyhow::Result<()> {
        let Workload { operation, random, files, tag, .. } = self;
        let Some(file) = &mut files[number] else { return Ok(()) };
        let (ino, handle) = (file.ino, Handle::new(flags(), 0, 0));
        let first = random.below(CELLS as u64) as usize;
        let cells = first..(first + 1 + random.below(4) as usize).min(CELLS);
        let (offset, len) = ((first * CELL) as u64, cells.len() * CELL);
        let set_attr = |set| Op::SetAttr { ino, set, kill_priv: false };
        let (op, syncs);
        (*operation, op, syncs) = match random.below(100) {
            choice @ 0..50 => {
                let flags = WriteFlags {
                    sync: choice < 15,
                    kill_priv: random.below(10) == 0,
                    ..WriteFlags::default()
                };
                file.fill(cells, *tag, flags.kill_priv);
                (
                    "write",
                    Op::Write { ino, handle, offset, data: tag.to_le_bytes().repeat(len / 4), flags },
                    flags.sync,
                )
            }
            50..80 => ("fsync", Op::Fsync { ino, handle, data_only: false }, true),
            80..85 => {
                file.truncate(first);
                ("truncate", set_attr(SetAttr { size: Some(offset), ..SetAttr::default() }), false)
            }
            85..90 => {
                // A hole punch clears set-ID bits like a write.
                file.fill(cells, 0, true);
                let (mode, len) = (FallocateMode::PunchHole, len as u64);
                ("punch", Op::Fallocate { ino, handle, mode, offset, len }, false)
            }
            90..95 => {
                let mtime = Nanos(i64::from(*tag));
                file.set_mtime(mtime);
                (
                    "utimens",
                    set_attr(SetAttr { mtime: Some(SetTime::To(mtime)), ..SetAttr::default() }),
                    false,
                )
            }
            _ => {
                let mode = 0o4700 | (*tag & 0o77);
                file.set_mode(mode);
                ("chmod", set_attr(SetAttr { mode: Some(mode), ..SetAttr::default() }), false)
            }
        };
        call(vfs, op).await?;
        file.acknowledged();
        if syncs {
            file.data_synced();
            files.iter_mut().flatten().for_each(File::attributes_synced);
        }
        Ok(())
    }
}
