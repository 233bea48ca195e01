//! A kernel as far as leases concern it: its connection to the engine, its caches, and the notices that invalidate them.
//!
//! It follows fs/fuse of Linux 6.13, and keeps everything for as long as the replies allow.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use namespace::{Attr, Cred, FileKind};
use parking_lot::Mutex;
use shared_mount::Resumable;
use tokio::sync::{Notify, RwLock, mpsc};
use tokio::time::{Instant, sleep};
use types::{Errno, Ino};
use vfs::{Ctx, Filesystem, Notice, Op, Outcome};

use super::World;
use super::network::{Link, Node};
use super::scenario::Scenario;
use super::threads::ThreadTable;

pub(super) const PAGE: u64 = 4_096;

/// No file has more pages.
pub(super) const PAGES: u64 = 6;

pub(super) struct Kernel {
    pub(super) world: Arc<World>,
    pub(super) node: Arc<Node>,
    pub(super) root: Arc<Inode>,
    /// Whether it understands [`Notice::Name`].
    pub(super) expires_names: bool,
    pub(super) threads: Arc<ThreadTable>,
    /// Whether the engine can see `threads`.
    pub(super) shows_threads: bool,
    /// Whether it can read their stacks too.
    pub(super) shows_stacks: bool,
    /// When the last lifetime of attributes ends that a late caller has started.
    pub(super) late_until: Mutex<Instant>,
    /// Without an engine, requests wait for the next one.
    connection: Mutex<Option<Arc<Resumable>>>,
    reconnected: Notify,
    inodes: Mutex<BTreeMap<Ino, Weak<Inode>>>,
    counters: Arc<Counters>,
    /// The numbers of the requests without a reply.
    running: Mutex<BTreeSet<u64>>,
}

/// What a kernel shares with its inodes.
struct Counters {
    /// Orders requests, changes of cached attributes and evictions.
    version: AtomicU64,
    /// The version of the last eviction.
    evicted: AtomicU64,
    forgets: mpsc::UnboundedSender<Op>,
}

/// An inode, which the kernel forgets when no dentry, file or call refers to it.
pub(super) struct Inode {
    pub(super) id: Ino,
    /// `i_rwsem`.
    pub(super) lock: RwLock<()>,
    /// Each is locked while it is being filled.
    pub(super) pages: [tokio::sync::Mutex<Option<Vec<u8>>>; PAGES as usize],
    pub(super) cached: Mutex<Cached>,
    pub(super) children: Mutex<BTreeMap<Vec<u8>, Arc<Dentry>>>,
    lookups: AtomicU64,
    counters: Arc<Counters>,
}

/// The attributes of an inode.
#[derive(Default)]
pub(super) struct Cached {
    pub(super) attr: Option<Attr>,
    pub(super) valid_until: Option<Instant>,
    /// `i_size`, where cached reads end.
    pub(super) size: u64,
    /// Replies to requests from before this version are discarded.
    pub(super) version: u64,
}

pub(super) struct Dentry {
    pub(super) inode: Arc<Inode>,
    pub(super) valid_until: Mutex<Instant>,
}

fn inode_of(notice: &Notice) -> Ino {
    let (Notice::Attributes(id) | Notice::Pages(id, _) | Notice::Name(id, _) | Notice::Size(id, _)) = notice;
    *id
}

/// The node IDs that a request of the simulated system calls is about.
fn inodes_of(op: &Op) -> Vec<Ino> {
    match *op {
        Op::Rename { parent, new_parent, .. } => vec![parent, new_parent],
        Op::Lookup { parent: ino, .. }
        | Op::Create { parent: ino, .. }
        | Op::Unlink { parent: ino, .. }
        | Op::Rmdir { parent: ino, .. }
        | Op::GetAttr { ino }
        | Op::SetAttr { ino, .. }
        | Op::Open { ino, .. }
        | Op::Read { ino, .. }
        | Op::Write { ino, .. }
        | Op::Flush { ino, .. }
        | Op::Fsync { ino, .. }
        | Op::Release { ino, .. }
        | Op::OpenDir { ino }
        | Op::ReadDir { ino, .. }
        | Op::ReleaseDir { ino, .. }
        | Op::SetLock { ino, .. }
        | Op::Unlock { ino, .. } => vec![ino],
        _ => Vec::new(),
    }
}

impl Counters {
    fn next(&self) -> u64 {
        self.version.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl Drop for Inode {
    fn drop(&mut self) {
        self.counters.evicted.store(self.counters.next(), Ordering::Relaxed);
        let _ = self.counters.forgets.send(Op::Forget { ino: self.id, count: *self.lookups.get_mut() });
    }
}

impl Inode {
    fn new(id: Ino, counters: &Arc<Counters>) -> Arc<Inode> {
        let (lock, pages, cached, children, lookups) = Default::default();
        Arc::new(Inode { id, lock, pages, cached, children, lookups, counters: Arc::clone(counters) })
    }

    /// The inode's number, also if its node ID is an alias.
    pub(super) fn ino(&self) -> Ino {
        self.cached.lock().attr.map_or(self.id, |attr| attr.ino)
    }

    /// `fuse_invalidate_attr`, which also voids the replies that are on their way. `resize` gives the new size.
    pub(super) fn invalidate(&self, resize: impl FnOnce(u64) -> u64) {
        let mut cached = self.cached.lock();
        (cached.valid_until, cached.size, cached.version) = (None, resize(cached.size), self.counters.next());
    }

    /// `fuse_change_attributes` with `AUTO_INVAL_DATA`, for the reply to a request that was sent at version `asked`.
    pub(super) async fn update(&self, attr: Attr, ttl: Duration, asked: u64) {
        let has_changed = {
            let mut cached = self.cached.lock();
            if cached.version > asked {
                return;
            }
            let has_changed =
                cached.attr.is_some_and(|old| old.mtime != attr.mtime || cached.size != attr.size);
            let (valid_until, version) = (Some(Instant::now() + ttl), self.counters.next());
            *cached = Cached { attr: Some(attr), valid_until, size: attr.size, version };
            has_changed
        };
        if has_changed && attr.kind == FileKind::File {
            self.drop_pages(0..u64::MAX).await;
        }
    }

    /// `invalidate_inode_pages2_range`, which waits for each page that is being filled.
    pub(super) async fn drop_pages(&self, bytes: Range<u64>) {
        for index in bytes.start / PAGE..bytes.end.div_ceil(PAGE).min(PAGES) {
            *self.pages[index as usize].lock().await = None;
        }
    }
}

impl Dentry {
    pub(super) fn expire(&self) {
        *self.valid_until.lock() = Instant::now();
    }
}

impl Kernel {
    pub(super) fn new(world: Arc<World>, node: Arc<Node>) -> Arc<Kernel> {
        let (forgets, mut forgotten) = mpsc::unbounded_channel();
        let counters = Arc::new(Counters { version: AtomicU64::new(0), evicted: AtomicU64::new(0), forgets });
        let root = Inode::new(Ino::ROOT, &counters);
        let kernel = Arc::new(Kernel {
            expires_names: node.dice.percent(85),
            threads: Arc::default(),
            shows_threads: match world.scenario {
                Scenario::SlowCaller { shows_threads } => shows_threads,
                _ => node.dice.percent(75),
            },
            shows_stacks: node.dice.percent(80),
            late_until: Mutex::new(world.began),
            connection: Mutex::default(),
            reconnected: Notify::new(),
            inodes: Mutex::new(BTreeMap::from([(Ino::ROOT, Arc::downgrade(&root))])),
            running: Mutex::default(),
            world,
            node,
            root,
            counters,
        });
        let weak = Arc::downgrade(&kernel);
        tokio::spawn(async move {
            while let Some((forget, kernel)) = forgotten.recv().await.zip(weak.upgrade()) {
                let _ = kernel.request(0, forget).await;
            }
        });
        kernel
    }

    /// Changes the engine. The requests without a reply are resent to the next one.
    pub(super) fn connect(&self, engine: Option<Arc<Resumable>>) {
        *self.connection.lock() = engine;
        self.reconnected.notify_waiters();
    }

    pub(super) fn running(&self) -> Vec<u64> {
        self.running.lock().iter().copied().collect()
    }

    /// The version to pass on with the reply to a request that is about to be sent.
    pub(super) fn version(&self) -> u64 {
        self.counters.version.load(Ordering::Relaxed)
    }

    /// Sends a request of a thread. The thread wakes up a little after the reply.
    pub(super) async fn request(&self, pid: u32, op: Op) -> Result<Outcome, Errno> {
        let unique = 2 * self.counters.next();
        let mut ctx = Ctx { cred: Cred { uid: 0, gid: 0 }, pid, unique, resent: false };
        self.running.lock().insert(unique);
        let mut _waking = None;
        let reply = loop {
            let (reconnected, current) = (self.reconnected.notified(), self.connection.lock().clone());
            let Some(engine) = current else {
                reconnected.await;
                continue;
            };
            tokio::select! {
                biased;
                () = reconnected => ctx.resent = true,
                reply = self.node.run(Arc::clone(&engine).handle(op.clone(), ctx)) => {
                    if op.is_non_idempotent() {
                        engine.answered(unique);
                    }
                    _waking = Some(self.threads.wake(pid));
                    engine.replied(ctx);
                    break reply;
                }
            }
        };
        self.running.lock().remove(&unique);
        if matches!(reply, Err(Errno::ESTALE)) && inodes_of(&op).into_iter().all(|id| self.has_name(id)) {
            let error =
                anyhow::anyhow!("node {}: ESTALE for {op:?}, although nothing was removed", self.node.number);
            self.world.failure.lock().get_or_insert(error);
        }
        self.node.trace(format_args!("thread {pid}, resent {}: {op:?} -> {reply:?}", ctx.resent));
        self.node.dice.delay(0, 40).await;
        reply
    }

    /// Whether the inode of a node ID has a name in the service's rows.
    fn has_name(&self, id: Ino) -> bool {
        self.world.service.has_name(self.inode(id).map_or(id, |inode| inode.ino()))
    }

    pub(super) fn inode(&self, id: Ino) -> Option<Arc<Inode>> {
        self.inodes.lock().get(&id)?.upgrade()
    }

    /// `fuse_iget`: counts a lookup of an inode, and takes its attributes.
    pub(super) async fn enter(&self, id: Ino, attr: Attr, ttl: Duration, asked: u64) -> Arc<Inode> {
        let known = self.inode(id);
        // The inode may have been invalidated and evicted since the request.
        let is_doubtful = known.is_none() && self.counters.evicted.load(Ordering::Relaxed) > asked;
        let inode = known.unwrap_or_else(|| Inode::new(id, &self.counters));
        self.inodes.lock().insert(id, Arc::downgrade(&inode));
        inode.lookups.fetch_add(1, Ordering::Relaxed);
        inode.update(attr, if is_doubtful { Duration::ZERO } else { ttl }, asked).await;
        inode
    }

    /// Drops the dentries of an inode, unless it is in use.
    pub(super) fn prune(&self, id: Ino) {
        let all: Vec<_> = {
            let mut inodes = self.inodes.lock();
            inodes.retain(|_, inode| inode.strong_count() > 0);
            inodes.values().filter_map(Weak::upgrade).collect()
        };
        for parent in all {
            parent.children.lock().retain(|_, dentry| dentry.inode.id != id || Arc::strong_count(dentry) > 1);
        }
    }

    /// Obeys the notices of an engine, and returns the inodes of [`Notice::Attributes`] that it does not have.
    pub(super) async fn notify(self: Arc<Self>, engine: Link, notices: Vec<Notice>) -> Vec<Ino> {
        let mut unknown = Vec::new();
        match self.world.began.elapsed().as_millis() % 16 {
            0 => sleep(Duration::from_millis(5)).await,
            _ => tokio::task::yield_now().await,
        }
        engine.running().await;
        for notice in notices {
            self.node.trace(format_args!("{notice:?}"));
            let id = inode_of(&notice);
            let Some(inode) = self.inode(id) else {
                unknown.extend(matches!(notice, Notice::Attributes(_)).then_some(id));
                continue;
            };
            match notice {
                Notice::Attributes(_) => inode.invalidate(|size| size),
                Notice::Pages(_, bytes) => {
                    inode.invalidate(|size| size);
                    inode.drop_pages(bytes).await;
                }
                Notice::Name(_, name) => {
                    let _locked = inode.lock.write().await;
                    inode.children.lock().get(&name).into_iter().for_each(|dentry| dentry.expire());
                }
                Notice::Size(_, least) => {
                    inode.invalidate(|size| size.max(least));
                    drop(inode.pages[(least.saturating_sub(1) / PAGE).min(PAGES - 1) as usize].lock().await);
                }
            }
        }
        engine.running().await;
        unknown
    }
}
