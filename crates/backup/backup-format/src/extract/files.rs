//! Creates the files that are not directories. Three scans advance together: over the inodes, the ranges and the logged writes.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use namespace::NewKind;
use rustix::fs::{self, AtFlags, FileType};
use rustix::io::{Errno, pwrite, retry_on_intr};
use types::Ino;

use super::checkpoint::Position;
use super::metadata::{Metadata, Target};
use super::workspace::PRIVATE_FILE;
use super::{BATCH, Extraction, Name, Spelling};
use crate::browse::dangling;
use crate::{Content, Contents, Entry, Error, Index, Keys, Loaded};

/// What a file counts toward the next checkpoint, in bytes beyond its data.
const FILE_BYTES: u64 = 4 << 10;

const CREATE_SPECIAL: &str = "create the special file";

/// A scan that is consumed one inode at a time.
struct Cursor {
    contents: Contents,
    keys_of: fn(Ino) -> Keys,
    /// What was read but belongs to a later inode.
    ahead: Option<Result<Loaded, Error>>,
}

impl Cursor {
    fn new(index: &Index, files: &[&[Name]], keys_of: fn(Ino) -> Keys) -> Cursor {
        let keys = files.iter().map(|names| keys_of(names[0].ino)).collect();
        Cursor { contents: index.contents(keys), keys_of, ahead: None }
    }

    /// The ranges of these files, without those of the position's file that are finished.
    fn ranges(index: &Index, files: &[&[Name]], position: &Position) -> Cursor {
        let from = |ino: Ino| if ino.0 == position.ino { position.offset } else { 0 };
        let keys = files.iter().map(|names| Keys::ranges_from(names[0].ino, from(names[0].ino))).collect();
        Cursor { contents: index.contents(keys), keys_of: Keys::ranges, ahead: None }
    }

    /// The next entry of this inode. A lost node is reported once for each inode that it may have covered, in `damage`.
    async fn next(&mut self, ino: Ino, damage: &mut Option<String>) -> Result<Option<Loaded>, Error> {
        let wanted = (self.keys_of)(ino);
        loop {
            let next = match self.ahead.take() {
                None => self.contents.next().await.transpose(),
                ahead => ahead,
            };
            let Some(next) = next else { return Ok(None) };
            let found = match &next {
                Ok((entry, _)) => Keys::only(entry.key()),
                Err(Error::DamagedIndex { keys, .. }) => keys.clone(),
                Err(error) => return Err(error.clone()),
            };
            let overlaps = found.start < wanted.end && wanted.start < found.end;
            match next {
                Ok(loaded) if overlaps => return Ok(Some(loaded)),
                Err(ref error) if overlaps => *damage = Some(error.to_string()),
                _ => {}
            }
            if found.end > wanted.end {
                self.ahead = Some(next);
                return Ok(None);
            }
        }
    }
}

/// What is known about the inode that is being extracted.
struct Inode {
    metadata: Metadata,
    inline: Vec<u8>,
    /// Why some of it is lost.
    damage: Option<String>,
}

impl Extraction<'_> {
    pub(super) async fn write_files(&mut self) -> Result<(), Error> {
        let mut names = std::mem::take(&mut self.files);
        names.sort_by_key(|name| name.ino);
        let files: Vec<&[Name]> = names.chunk_by(|a, b| a.ino == b.ino).collect();
        let total = files.iter().map(|names| names[0].size).fold(0, u64::saturating_add);
        self.progress.total_bytes.fetch_add(total, Ordering::Relaxed);
        self.checkpoint.omissions.forget(CREATE_SPECIAL);
        for batch in self.skip_finished(files)?.chunks(BATCH) {
            let mut inodes = Cursor::new(self.index, batch, Keys::inode);
            let ranges = Cursor::ranges(self.index, batch, &self.checkpoint.position);
            let mut data = [ranges, Cursor::new(self.index, batch, Keys::logged)];
            for names in batch {
                match read_inode(&mut inodes, names[0].ino).await? {
                    Some(inode) => self.write_file(inode, names, &mut data).await?,
                    None => self.note_damaged_file(&names[0], dangling(names[0].ino).to_string())?,
                }
            }
        }
        Ok(())
    }

    async fn write_file(
        &mut self,
        mut inode: Inode,
        names: &[Name],
        data: &mut [Cursor; 2],
    ) -> Result<(), Error> {
        let first = &names[0];
        let Name { dir, ino, .. } = *first;
        if ino.0 > self.checkpoint.position.ino {
            (self.checkpoint.position, self.partial) = (Position::before(ino.0), None);
        }
        // An earlier attempt has passed this file, but it is gone or was damaged.
        let is_repeated = ino.0 < self.checkpoint.position.ino;
        let (mut file, mut written) = (None, 0);
        if inode.metadata.attributes.kind == NewKind::File {
            let (opened, start) = self.open_partial(first, is_repeated)?;
            written = self.write_content(&opened, start, &mut inode, first, data).await?;
            file = Some(opened);
        }
        let spelling = if inode.damage.is_some() { Spelling::Partial } else { Spelling::Own };
        if let Some(why) = inode.damage {
            self.note_damaged_file(first, why)?;
        }
        let (parent, name) = (self.staging.open(dir)?, first.spelled(spelling));
        if file.is_none() && !self.make_special(&parent, dir, &name, &inode.metadata.attributes.kind)? {
            return Ok(());
        }
        let target = file.as_deref().map_or(Target::Named(&parent, &name), Target::Open);
        inode.metadata.apply(target, &|| self.staging.local_path(dir, &name), &mut self.checkpoint.omissions);
        if let Some(file) = file {
            if is_repeated || !self.staging.has_syncfs {
                fs::fsync(&file).map_err(|error| self.staging.error(dir, &name, error))?;
            }
            self.staging.name_partial(ino, dir, &name)?;
            self.staging.sync_later(file);
        }
        self.link(&parent, names, spelling)?;
        if !is_repeated {
            self.checkpoint.bytes += written;
            (self.checkpoint.position, self.partial) = (Position::before(ino.0.saturating_add(1)), None);
        }
        self.count_work(FILE_BYTES).await
    }

    /// The file to write, and how much of it is finished.
    fn open_partial(&mut self, name: &Name, is_repeated: bool) -> Result<(Arc<OwnedFd>, Position), Error> {
        if !is_repeated && let Some(file) = &self.partial {
            return Ok((file.clone(), self.checkpoint.position.clone()));
        }
        let created = self.staging.workspace.create_partial(name.ino);
        let file = Arc::new(created.map_err(|error| self.staging.error(name.dir, &name.name, error))?);
        if !is_repeated {
            self.partial = Some(file.clone());
        }
        Ok((file, Position::before(name.ino.0)))
    }

    /// Writes the data after `start`, and leaves holes and preallocated space as holes. Returns the bytes of all its data.
    async fn write_content(
        &mut self,
        file: &OwnedFd,
        start: Position,
        inode: &mut Inode,
        name: &Name,
        data: &mut [Cursor; 2],
    ) -> Result<u64, Error> {
        let size = inode.metadata.attributes.size;
        let (mut written, mut reached) = (start.bytes, start.offset.min(size));
        inode.damage = inode.damage.take().or(start.damage);
        if start.offset == 0 {
            let failed = |error: Errno| self.staging.error(name.dir, &name.name, error);
            write_at(file, &inode.inline, 0).map_err(failed)?;
            written = inode.inline.len() as u64;
            if written != size {
                fs::ftruncate(file, size).map_err(failed)?;
            }
        }
        self.progress.bytes.fetch_add(reached, Ordering::Relaxed);
        for cursor in data {
            while (self.options.is_partial || inode.damage.is_none())
                && let Some((entry, bytes)) = cursor.next(name.ino, &mut inode.damage).await?
            {
                let (offset, len) = match entry {
                    Entry::Range { content: Content::Unreadable, .. } => {
                        inode.damage =
                            Some("the cluster could not read all of it for this backup".to_owned());
                        continue;
                    }
                    Entry::Range { offset, content: Content::Data(data), .. } => {
                        (offset, u64::from(data.len).min(size.saturating_sub(offset)))
                    }
                    Entry::Logged { offset, time, kill_priv, data, .. } => {
                        inode.metadata.record_write(time, kill_priv);
                        (offset, data.len.into())
                    }
                    _ => continue,
                };
                match bytes {
                    Ok(bytes) => {
                        write_at(file, &bytes[..len as usize], offset)
                            .map_err(|error| self.staging.error(name.dir, &name.name, error))?;
                        written += len;
                    }
                    Err(error) => inode.damage = Some(error.to_string()),
                }
                let end = (offset + len).clamp(reached, size);
                self.progress.bytes.fetch_add(end - std::mem::replace(&mut reached, end), Ordering::Relaxed);
                // Logged writes are never skipped: replaying all of them in order always gives the same bytes.
                if let Entry::Range { offset, len, .. } = entry
                    && self.checkpoint.position.ino == name.ino.0
                    && (self.options.is_partial || inode.damage.is_none())
                {
                    let (ino, damage) = (name.ino.0, inode.damage.clone());
                    self.checkpoint.position = Position { ino, offset: offset + len, bytes: written, damage };
                    self.count_work(len).await?;
                }
            }
        }
        self.progress.bytes.fetch_add(size - reached, Ordering::Relaxed);
        Ok(written)
    }

    /// Creates a symbolic link or a special file. `false` if the destination refuses the latter, as it does devices to most users.
    fn make_special(
        &mut self,
        parent: &OwnedFd,
        dir: usize,
        name: &[u8],
        kind: &NewKind,
    ) -> Result<bool, Error> {
        let (file_type, device) = match *kind {
            NewKind::Symlink(ref target) => {
                let made = fs::symlinkat(target.as_slice(), parent, name);
                return made.map(|()| true).map_err(|error| self.staging.error(dir, name, error));
            }
            NewKind::Fifo => (FileType::Fifo, 0),
            NewKind::Socket => (FileType::Socket, 0),
            NewKind::CharDevice(device) => (FileType::CharacterDevice, device),
            NewKind::BlockDevice(device) => (FileType::BlockDevice, device),
            NewKind::File | NewKind::Directory => return Ok(false),
        };
        // The kernel's 32-bit encoding of a device number is also valid as a `dev_t`.
        let made = fs::mknodat(parent, name, file_type, PRIVATE_FILE, device.into());
        if let Err(error) = made {
            self.checkpoint.omissions.note(CREATE_SPECIAL, &|| self.staging.local_path(dir, name), error);
        }
        Ok(made.is_ok())
    }

    /// Gives a file that has its first name all others.
    fn link(&mut self, parent: &OwnedFd, names: &[Name], spelling: Spelling) -> Result<(), Error> {
        let first = names[0].spelled(spelling);
        for (position, name) in names.iter().enumerate() {
            let (dir, new) = (name.dir, name.spelled(spelling));
            if position > 0 {
                let to = self.staging.open(dir)?;
                let linked = fs::linkat(parent, first.as_slice(), to, new.as_slice(), AtFlags::empty());
                linked.map_err(|error| self.staging.error(dir, &new, error))?;
            }
            self.staging.created(dir, &new);
            self.result.files += 1;
        }
        Ok(())
    }
}

fn write_at(file: &OwnedFd, mut bytes: &[u8], mut offset: u64) -> Result<(), Errno> {
    while !bytes.is_empty() {
        match retry_on_intr(|| pwrite(file, bytes, offset))? {
            0 => return Err(Errno::IO),
            written => (bytes, offset) = (&bytes[written..], offset + written as u64),
        }
    }
    Ok(())
}

/// `None` if its attributes are lost.
async fn read_inode(inodes: &mut Cursor, ino: Ino) -> Result<Option<Inode>, Error> {
    let (mut attributes, mut xattrs, mut inline, mut damage) = (None, Vec::new(), Vec::new(), None);
    while let Some(loaded) = inodes.next(ino, &mut damage).await? {
        match loaded {
            (_, Err(error)) => damage = Some(error.to_string()),
            (Entry::Inode { attributes: found, .. }, _) => attributes = Some(found),
            (Entry::Xattr { name, value, .. }, _) => xattrs.push((name, value)),
            (_, Ok(bytes)) => inline = bytes,
        }
    }
    Ok(attributes.map(|attributes| Inode { metadata: Metadata { attributes, xattrs }, inline, damage }))
}
