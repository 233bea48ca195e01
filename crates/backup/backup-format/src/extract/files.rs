//! Creates the files that are not directories. Three scans advance together: over the inodes, the ranges and the logged writes.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use namespace::NewKind;
use namespace::limits::NAME_MAX;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use types::Ino;

use super::metadata::{Metadata, Target};
use super::{BATCH, Extraction, Name};
use crate::browse::dangling;
use crate::{Content, Contents, Entry, Error, Index, Keys, Loaded};

/// The suffix of a file that lacks some of its data or attributes.
const PARTIAL: &str = ".partial";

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
        for batch in files.chunks(BATCH) {
            let mut inodes = Cursor::new(self.index, batch, Keys::inode);
            let mut data =
                [Cursor::new(self.index, batch, Keys::ranges), Cursor::new(self.index, batch, Keys::logged)];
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
        let Name { dir, ref name, .. } = names[0];
        let (parent, name) = (self.staging.open(dir)?, &**name);
        let mut file = None;
        if inode.metadata.attributes.kind == NewKind::File {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let created = fs::openat(&parent, name, flags, Mode::RUSR | Mode::WUSR);
            let created = File::from(created.map_err(|error| self.staging.error(dir, name, error))?);
            self.write_content(&created, &mut inode, &names[0], data).await?;
            file = Some(Arc::new(OwnedFd::from(created)));
        } else if !self.make_special(&parent, &names[0], &inode.metadata.attributes.kind)? {
            return Ok(());
        }
        let is_damaged = inode.damage.is_some();
        if let Some(why) = inode.damage {
            self.note_damaged_file(&names[0], why)?;
        }
        let first = self.link(&parent, names, is_damaged)?;
        let target = file.as_deref().map_or(Target::Named(&parent, &first), Target::Open);
        inode.metadata.apply(target, &|| self.staging.local_path(dir, &first), &mut self.omissions);
        if let Some(file) = file {
            self.staging.sync_later(file);
        }
        Ok(())
    }

    /// Writes the data, and leaves holes and preallocated space as holes.
    async fn write_content(
        &mut self,
        file: &File,
        inode: &mut Inode,
        name: &Name,
        data: &mut [Cursor; 2],
    ) -> Result<(), Error> {
        let failed = |error: std::io::Error| self.staging.error(name.dir, &name.name, error);
        let (size, mut written, mut reached) = (inode.metadata.attributes.size, inode.inline.len() as u64, 0);
        file.write_all_at(&inode.inline, 0).map_err(failed)?;
        if written != size {
            file.set_len(size).map_err(failed)?;
        }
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
                        file.write_all_at(&bytes[..len as usize], offset).map_err(failed)?;
                        written += len;
                    }
                    Err(error) => inode.damage = Some(error.to_string()),
                }
                let end = (offset + len).clamp(reached, size);
                self.progress.bytes.fetch_add(end - std::mem::replace(&mut reached, end), Ordering::Relaxed);
            }
        }
        self.progress.bytes.fetch_add(size - reached, Ordering::Relaxed);
        self.result.bytes += written;
        Ok(())
    }

    /// Creates a symbolic link or a special file. `false` if the destination refuses the latter, as it does devices to most users.
    fn make_special(&mut self, parent: &OwnedFd, name: &Name, kind: &NewKind) -> Result<bool, Error> {
        let (dir, name) = (name.dir, &*name.name);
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
        let made = fs::mknodat(parent, name, file_type, Mode::RUSR | Mode::WUSR, device.into());
        if let Err(error) = made {
            self.omissions.note("create the special file", &|| self.staging.local_path(dir, name), error);
        }
        Ok(made.is_ok())
    }

    /// Gives a file that has its first name all others, and marks them all if it is damaged. Returns what the first has become.
    fn link(&mut self, parent: &OwnedFd, names: &[Name], is_damaged: bool) -> Result<Vec<u8>, Error> {
        let spell = |name: &Name| if is_damaged { marked(&name.name, name.ino) } else { name.name.to_vec() };
        let (original, first) = (&*names[0].name, spell(&names[0]));
        for (position, name) in names.iter().enumerate() {
            let (dir, new) = (name.dir, spell(name));
            if position > 0 || is_damaged {
                let linked =
                    fs::linkat(parent, original, self.staging.open(dir)?, new.as_slice(), AtFlags::empty());
                linked.map_err(|error| self.staging.error(dir, &new, error))?;
            }
            self.staging.created(dir, &new);
            self.result.files += 1;
        }
        if is_damaged {
            let removed = fs::unlinkat(parent, original, AtFlags::empty());
            removed.map_err(|error| self.staging.error(names[0].dir, original, error))?;
        }
        Ok(first)
    }
}

/// The name of a damaged file. It has the inode number, so that it differs from an intact file that ends in `.partial`.
fn marked(name: &[u8], ino: Ino) -> Vec<u8> {
    let suffix = format!(".{ino}{PARTIAL}");
    [&name[..name.len().min(NAME_MAX - suffix.len())], suffix.as_bytes()].concat()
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
