//! System calls: each uses the kernel's caches where it may, and holds the locks that Linux holds while it waits for the engine.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use namespace::{Attr, NewKind, SetAttr};
use parking_lot::Mutex;
use shared_mount::Call;
use tokio::time::{Instant, sleep};
use types::{Errno, Ino};
use vfs::{Handle, Op, OpenFlags, Outcome, ReadFlags, RenameFlags, TimeToLive, WriteFlags};

use super::kernel::{Dentry, Inode, Kernel, PAGE, PAGES};

/// The permissions of every new inode.
pub(super) const NEW_MODE: u32 = 0o700;

/// A thread that makes system calls.
pub(super) struct Thread<'a> {
    pub(super) kernel: &'a Kernel,
    pub(super) pid: u32,
    /// How long after the reply to a lookup it wakes up.
    pub(super) lateness: Duration,
}

/// An open file.
pub(super) struct File {
    pub(super) inode: Arc<Inode>,
    pub(super) handle: Handle,
    pub(super) is_direct: bool,
    /// The position in the history at which it was opened, or has last reported an error.
    pub(super) since: AtomicU64,
}

fn unexpected(outcome: &Outcome) -> ! {
    panic!("the engine sent a reply of the wrong kind: {outcome:?}")
}

impl Thread<'_> {
    fn file(&self, inode: Arc<Inode>, handle: Handle, is_direct: bool) -> File {
        File { inode, handle, is_direct, since: self.kernel.world.history.lock().position().into() }
    }

    /// Sends LOOKUP. The lifetimes of the reply begin when the thread wakes up.
    async fn ask_for(&self, dir: &Inode, name: &[u8]) -> Result<Outcome, Errno> {
        let outcome = self.request(Op::Lookup { parent: dir.id, name: name.to_vec() }).await?;
        if let Outcome::Entry { ttl, .. } = &outcome
            && !self.lateness.is_zero()
        {
            let _waking = self.kernel.threads.wake(self.pid);
            sleep(self.lateness).await;
            self.kernel.world.saw("late callers");
            *self.kernel.late_until.lock() = Instant::now() + ttl.attr;
        }
        Ok(outcome)
    }

    async fn request(&self, op: Op) -> Result<Outcome, Errno> {
        self.kernel.request(self.pid, op).await
    }

    /// Linux repeats a system call once after `ESTALE`. The argument of `attempt` tells it to revalidate every name.
    async fn retried<T, F: Future<Output = Result<T, Errno>>>(
        &self,
        call: Call,
        attempt: impl Fn(bool) -> F,
    ) -> Result<T, Errno> {
        let _in_call = self.kernel.threads.enter(self.pid, call, None);
        match attempt(false).await {
            Err(Errno::ESTALE) => attempt(true).await,
            result => result,
        }
    }

    /// `fuse_permission`, which needs current attributes.
    async fn check_access(&self, inode: &Inode) -> Result<(), Errno> {
        self.stat(inode).await.map(drop)
    }

    /// The same under the directory's lock.
    async fn check_locked(&self, dir: &Inode) -> Result<(), Errno> {
        let _past_walk = self.kernel.threads.pass_walk(self.pid);
        self.check_access(dir).await
    }

    /// Enters the inode of a reply, and gives its name a lifetime. The name keeps its dentry if it has that inode already.
    async fn link(
        &self,
        dir: &Inode,
        name: &[u8],
        (id, attr, ttl): (Ino, Attr, TimeToLive),
        asked: u64,
    ) -> Arc<Inode> {
        let (_waking, valid_until) = (self.kernel.threads.wake(self.pid), Instant::now() + ttl.entry);
        let inode = self.kernel.enter(id, attr, ttl.attr, asked).await;
        let mut children = dir.children.lock();
        match children.get(name).filter(|dentry| dentry.inode.id == id) {
            Some(dentry) => *dentry.valid_until.lock() = valid_until,
            None => {
                let dentry = Dentry { inode: Arc::clone(&inode), valid_until: Mutex::new(valid_until) };
                children.insert(name.to_vec(), Arc::new(dentry));
            }
        }
        inode
    }

    /// `fuse_dentry_revalidate`, which needs no lock. `None` if the name must be looked up. `is_forced` stands for
    /// `LOOKUP_EXCL` and `LOOKUP_REVAL`.
    async fn revalidate(
        &self,
        dir: &Inode,
        name: &[u8],
        is_forced: bool,
    ) -> Result<Option<Arc<Inode>>, Errno> {
        let Some(dentry) = dir.children.lock().get(name).cloned() else { return Ok(None) };
        if !is_forced && Instant::now() < *dentry.valid_until.lock() {
            self.kernel.world.saw("names from the kernel");
            return Ok(Some(Arc::clone(&dentry.inode)));
        }
        let asked = self.kernel.version();
        match self.ask_for(dir, name).await? {
            Outcome::Entry { nodeid, attr, ttl } if nodeid == dentry.inode.id => {
                *dentry.valid_until.lock() = Instant::now() + ttl.entry;
                return Ok(Some(self.kernel.enter(nodeid, attr, ttl.attr, asked).await));
            }
            Outcome::Entry { nodeid, .. } => _ = self.request(Op::Forget { ino: nodeid, count: 1 }).await,
            _ => {}
        }
        dir.children.lock().retain(|_, other| !Arc::ptr_eq(other, &dentry));
        Ok(None)
    }

    /// Finds a name in a directory that the caller has locked.
    async fn find(&self, dir: &Inode, name: &[u8], is_forced: bool) -> Result<Arc<Inode>, Errno> {
        if let Some(inode) = self.revalidate(dir, name, is_forced).await? {
            return Ok(inode);
        }
        let asked = self.kernel.version();
        match self.ask_for(dir, name).await? {
            Outcome::Entry { nodeid, attr, ttl } => {
                Ok(self.link(dir, name, (nodeid, attr, ttl), asked).await)
            }
            Outcome::NoEntry { .. } => Err(Errno::ENOENT),
            other => unexpected(&other),
        }
    }

    /// One step along a path.
    pub(super) async fn lookup(
        &self,
        dir: &Inode,
        name: &[u8],
        is_forced: bool,
    ) -> Result<Arc<Inode>, Errno> {
        self.check_access(dir).await?;
        if let Some(inode) = self.revalidate(dir, name, is_forced).await? {
            return Ok(inode);
        }
        let _locked = dir.lock.read().await;
        self.find(dir, name, is_forced).await
    }

    pub(super) async fn stat(&self, inode: &Inode) -> Result<Attr, Errno> {
        {
            let cached = inode.cached.lock();
            if let Some(attr) = cached.attr.filter(|_| Some(Instant::now()) < cached.valid_until) {
                self.kernel.world.saw("attributes from the kernel");
                return Ok(Attr { size: cached.size, ..attr });
            }
        }
        self.refresh(inode).await
    }

    /// `fuse_do_getattr`.
    pub(super) async fn refresh(&self, inode: &Inode) -> Result<Attr, Errno> {
        let asked = self.kernel.version();
        match self.request(Op::GetAttr { ino: inode.id }).await? {
            Outcome::Attr { attr, ttl } => {
                inode.update(attr, ttl, asked).await;
                Ok(attr)
            }
            other => unexpected(&other),
        }
    }

    /// mkdir(2), or open(2) with `O_CREAT` and `O_EXCL`, which also returns the file.
    pub(super) async fn create(
        &self,
        dir: &Inode,
        name: &[u8],
        kind: NewKind,
    ) -> Result<(Ino, Option<File>), Errno> {
        self.retried(Call::Other, |_| self.try_create(dir, name, kind.clone())).await
    }

    async fn try_create(
        &self,
        dir: &Inode,
        name: &[u8],
        kind: NewKind,
    ) -> Result<(Ino, Option<File>), Errno> {
        self.check_access(dir).await?;
        let locked = dir.lock.write().await;
        match self.find(dir, name, true).await {
            Ok(_) => return Err(Errno::EEXIST),
            Err(Errno::ENOENT) => {}
            Err(error) => return Err(error),
        }
        self.check_locked(dir).await?;
        let flags = OpenFlags { read: true, write: true, exclusive: true, ..OpenFlags::default() };
        let open = (kind == NewKind::File).then_some(flags);
        let op = Op::Create { parent: dir.id, name: name.to_vec(), kind, mode: NEW_MODE, umask: 0, open };
        let (entry, opened) = match self.request(op).await? {
            Outcome::Entry { nodeid, attr, ttl } => ((nodeid, attr, ttl), None),
            Outcome::Created { nodeid, attr, ttl, handle, direct, .. } => {
                ((nodeid, attr, ttl), Some((handle, direct)))
            }
            other => unexpected(&other),
        };
        dir.invalidate(|size| size);
        // Such a reply is not checked against the invalidations that have overtaken it.
        let inode = self.link(dir, name, entry, u64::MAX).await;
        drop(locked);
        if opened.is_some() {
            // `may_open`. It fails only if a fence has lost the file, which the later calls find too.
            let _ = self.check_access(&inode).await;
        }
        Ok((entry.1.ino, opened.map(|(handle, is_direct)| self.file(inode, handle, is_direct))))
    }

    /// unlink(2) or rmdir(2).
    pub(super) async fn remove(&self, dir: &Inode, name: &[u8], is_directory: bool) -> Result<(), Errno> {
        self.retried(Call::Other, |is_forced| self.try_remove(dir, name, is_directory, is_forced)).await
    }

    async fn try_remove(
        &self,
        dir: &Inode,
        name: &[u8],
        is_directory: bool,
        is_forced: bool,
    ) -> Result<(), Errno> {
        self.check_access(dir).await?;
        let _locked = dir.lock.write().await;
        let inode = self.find(dir, name, is_forced).await?;
        self.check_locked(dir).await?;
        let (parent, owned) = (dir.id, name.to_vec());
        let op =
            if is_directory { Op::Rmdir { parent, name: owned } } else { Op::Unlink { parent, name: owned } };
        self.request(op).await?;
        dir.children.lock().remove(name);
        [dir, &inode].into_iter().for_each(|inode| inode.invalidate(|size| size));
        Ok(())
    }

    /// rename(2). Returns `false` if the kernel found the same inode under both names, and did nothing.
    pub(super) async fn rename(&self, from: (&Inode, &[u8]), to: (&Inode, &[u8])) -> Result<bool, Errno> {
        self.retried(Call::Rename, |is_forced| self.try_rename(from, to, is_forced)).await
    }

    async fn try_rename(
        &self,
        from: (&Inode, &[u8]),
        to: (&Inode, &[u8]),
        is_forced: bool,
    ) -> Result<bool, Errno> {
        self.check_access(from.0).await?;
        self.check_access(to.0).await?;
        let (first, second) = if from.0.id <= to.0.id { (from.0, to.0) } else { (to.0, from.0) };
        let _first = first.lock.write().await;
        let _second = if first.id == second.id { None } else { Some(second.lock.write().await) };
        let moved = self.find(from.0, from.1, is_forced).await?;
        let dentry = from.0.children.lock().get(from.1).cloned();
        let replaced = match self.find(to.0, to.1, is_forced).await {
            Ok(replaced) if replaced.id == moved.id => return Ok(false),
            Err(Errno::ENOENT) => None,
            replaced => Some(replaced?),
        };
        self.check_locked(from.0).await?;
        self.check_locked(to.0).await?;
        let (name, new_name, flags) = (from.1.to_vec(), to.1.to_vec(), RenameFlags::default());
        self.request(Op::Rename { parent: from.0.id, name, new_parent: to.0.id, new_name, flags }).await?;
        from.0.children.lock().remove(from.1);
        to.0.children.lock().remove(to.1);
        to.0.children.lock().extend(dentry.map(|dentry| (to.1.to_vec(), dentry)));
        let changed = [from.0, to.0, &moved].into_iter().chain(replaced.as_deref());
        changed.for_each(|inode| inode.invalidate(|size| size));
        Ok(true)
    }

    /// chmod(2) or truncate(2).
    pub(super) async fn set_attr(&self, inode: &Inode, set: SetAttr) -> Result<(), Errno> {
        let _locked = inode.lock.write().await;
        let (attr, ttl) = match self.request(Op::SetAttr { ino: inode.id, set, kill_priv: false }).await? {
            Outcome::Attr { attr, ttl } => (attr, ttl),
            other => unexpected(&other),
        };
        // `fuse_do_setattr` drops pages only if the size has changed.
        let is_resized = inode.cached.lock().size != attr.size;
        inode.invalidate(|_| attr.size);
        inode.cached.lock().attr = Some(attr);
        inode.cached.lock().valid_until = Some(Instant::now() + ttl).filter(|_| ttl > Duration::ZERO);
        if is_resized {
            inode.drop_pages(0..u64::MAX).await;
        }
        Ok(())
    }

    /// Lists a directory, with READDIRPLUS or without.
    pub(super) async fn list(&self, dir: &Inode, plus: bool) -> Result<Vec<(Vec<u8>, Ino)>, Errno> {
        let handle = match self.request(Op::OpenDir { ino: dir.id }).await? {
            Outcome::Opened { handle, .. } => handle,
            other => unexpected(&other),
        };
        let names = async {
            let _locked = dir.lock.read().await;
            let (asked, mut names) = (self.kernel.version(), Vec::new());
            let entries =
                match self.request(Op::ReadDir { ino: dir.id, handle, after: 0, max: 64, plus }).await? {
                    Outcome::Entries(entries) => entries,
                    other => unexpected(&other),
                };
            for listed in entries.into_iter().filter(|listed| !listed.entry.name.starts_with(b".")) {
                if let Some(attr) = listed.entry.attr {
                    self.link(dir, &listed.entry.name, (attr.ino, attr, listed.ttl), asked).await;
                }
                names.push((listed.entry.name, listed.entry.ino));
            }
            Ok(names)
        };
        let names = names.await;
        self.request(Op::ReleaseDir { ino: dir.id, handle }).await.and(names)
    }

    /// open(2) through /proc/self/fd.
    pub(super) async fn open(&self, inode: Arc<Inode>, read: bool, write: bool) -> Result<File, Errno> {
        self.retried(Call::Other, |_| self.try_open(Arc::clone(&inode), read, write)).await
    }

    /// open(2) for writing, with the last step of its path.
    pub(super) async fn open_path(&self, dir: &Inode, name: &[u8], read: bool) -> Result<File, Errno> {
        let attempt = |is_forced| async move {
            self.try_open(self.lookup(dir, name, is_forced).await?, read, true).await
        };
        self.retried(Call::Other, attempt).await
    }

    async fn try_open(&self, inode: Arc<Inode>, read: bool, write: bool) -> Result<File, Errno> {
        let flags = OpenFlags { read, write, ..OpenFlags::default() };
        match self.request(Op::Open { ino: inode.id, flags }).await? {
            Outcome::Opened { handle, keep_cache, direct } => {
                if !keep_cache {
                    inode.drop_pages(0..u64::MAX).await;
                }
                Ok(self.file(inode, handle, direct))
            }
            other => unexpected(&other),
        }
    }

    pub(super) async fn close(&self, File { inode, handle, .. }: File) -> Result<(), Errno> {
        let flushed = self.request(Op::Flush { ino: inode.id, handle, owner: self.pid.into() }).await;
        self.request(Op::Release { ino: inode.id, handle }).await.and(flushed).map(drop)
    }

    pub(super) async fn fsync(&self, file: &File) -> Result<(), Errno> {
        self.request(Op::Fsync { ino: file.inode.id, handle: file.handle, data_only: false }).await.map(drop)
    }

    /// pwrite(2), or an append. Descriptors that can write are always direct.
    pub(super) async fn write(&self, file: &File, at: Option<u64>, data: Vec<u8>) -> Result<(), Errno> {
        let (inode, len) = (&file.inode, data.len() as u64);
        assert!(file.is_direct, "a descriptor that can write uses the page cache");
        let _locked = inode.lock.write().await;
        let offset = at.unwrap_or_else(|| inode.cached.lock().size);
        inode.drop_pages(offset..offset + len).await;
        let flags = WriteFlags { append: at.is_none(), ..WriteFlags::default() };
        let outcome =
            self.request(Op::Write { ino: inode.id, handle: file.handle, offset, data, flags }).await?;
        assert_eq!(outcome, Outcome::Written(len as u32));
        inode.invalidate(|size| size.max(offset + len));
        Ok(())
    }

    /// Reads a whole file.
    pub(super) async fn read(&self, file: &File) -> Result<Vec<u8>, Errno> {
        if file.is_direct {
            return self.fetch(file, 0, PAGES * PAGE).await;
        }
        let (inode, mut bytes) = (&file.inode, Vec::new());
        let _in_call = self.kernel.threads.enter(self.pid, Call::Read(0), Some(Arc::clone(inode)));
        self.stat(inode).await?;
        for (page, offset) in inode.pages.iter().zip((0..).step_by(PAGE as usize)) {
            if offset >= inode.cached.lock().size {
                break;
            }
            let mut page = page.lock().await;
            if page.is_some() {
                self.kernel.world.saw("pages from the kernel");
            } else {
                let fill = || async move {
                    let asked = self.kernel.version();
                    // The request waits in the kernel's queue.
                    self.kernel.node.dice.delay(1, 40).await;
                    self.fetch(file, offset, PAGE).await.map(|filled| (asked, filled))
                };
                // The first attempt is the read-ahead, whose errors are not reported.
                let (asked, mut filled) = match fill().await {
                    Err(_) => fill().await?,
                    Ok(filled) => filled,
                };
                // `fuse_short_read`.
                let (end, mut cached) = (offset + filled.len() as u64, inode.cached.lock());
                if end < offset + PAGE && end < cached.size && cached.version <= asked {
                    (cached.size, cached.version) = (end, self.kernel.version());
                }
                filled.resize(PAGE as usize, 0);
                *page = Some(filled);
            }
            let len = inode.cached.lock().size.saturating_sub(offset).min(PAGE);
            bytes.extend_from_slice(&page.as_deref().unwrap_or_default()[..len as usize]);
            if len < PAGE {
                break;
            }
        }
        Ok(bytes)
    }

    async fn fetch(&self, file: &File, offset: u64, len: u64) -> Result<Vec<u8>, Errno> {
        let flags = ReadFlags { fills_pages: !file.is_direct, ..ReadFlags::default() };
        match self
            .request(Op::Read { ino: file.inode.id, handle: file.handle, offset, len: len as u32, flags })
            .await?
        {
            Outcome::Bytes(bytes) => Ok(bytes),
            other => unexpected(&other),
        }
    }
}
