//! Mounts over a filesystem and a kernel that exist only in memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use namespace::{Attr, Cred, FileKind};
use parking_lot::Mutex;
use tokio::time::sleep;
use types::{Errno, Ino};
use vfs::{Ctx, Filesystem, Handle, Op, OpFuture, OpenFlags, Outcome, ReadFlags};

use crate::space::{CHECK, IDLE_MIN};
use crate::{CachedMount, FileCache, Kernel};

const MIB: u64 = 1 << 20;

/// Reads of its second half fail.
const DAMAGED: Ino = Ino(13);

/// Reads of its second half never return.
const HANGING: Ino = Ino(14);

/// A file has about as many MiB as its number.
fn content(ino: Ino) -> Vec<u8> {
    random::content(ino.0, (ino.0 * MIB) as usize - 100)
}

struct Volume(AtomicU32);

impl Filesystem for Volume {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        let is_late_in_a_copy = |offset| ctx.pid == 0 && offset > 6 * MIB;
        let outcome = match op {
            Op::Open { flags, .. } => {
                let handle = Handle::new(flags, 0, self.0.fetch_add(1, Ordering::Relaxed));
                Ok(Outcome::Opened { handle, keep_cache: true, direct: false })
            }
            Op::GetAttr { ino } => {
                let attr = Attr { size: ino.0 * MIB - 100, ..Attr::blank(ino, FileKind::File) };
                Ok(Outcome::Attr { attr, ttl: Duration::ZERO })
            }
            Op::Read { ino: DAMAGED, offset, .. } if is_late_in_a_copy(offset) => Err(Errno::EIO),
            Op::Read { ino: HANGING, offset, .. } if is_late_in_a_copy(offset) => {
                return Box::pin(std::future::pending());
            }
            Op::Read { ino, offset, len, .. } if ctx.pid == 0 => {
                Ok(Outcome::Bytes(content(ino)[offset as usize..][..len as usize].to_vec()))
            }
            _ => Ok(Outcome::Done),
        };
        Box::pin(std::future::ready(outcome))
    }
}

#[derive(Default)]
struct Backings(Mutex<(u32, BTreeMap<u32, File>)>);

impl Kernel for Arc<Backings> {
    fn register(&self, copy: &File) -> io::Result<u32> {
        let (last, files) = &mut *self.0.lock();
        *last += 1;
        files.insert(*last, copy.try_clone()?);
        Ok(*last)
    }

    fn unregister(&self, backing: u32) {
        self.0.lock().1.remove(&backing);
    }
}

/// A mount and its current engine.
struct Mount {
    engine: Arc<CachedMount>,
    backings: Arc<Backings>,
    table: File,
}

fn cache(mib: u64) -> Arc<FileCache> {
    FileCache::new(std::env::temp_dir(), mib * MIB, false)
}

impl Mount {
    fn new(cache: &Arc<FileCache>) -> Mount {
        Mount::over(cache, Arc::default(), tempfile::tempfile().expect("a table"), 0)
    }

    fn over(cache: &Arc<FileCache>, backings: Arc<Backings>, table: File, serial: u32) -> Mount {
        let (volume, kernel) = (Arc::new(Volume(AtomicU32::new(serial))), Box::new(Arc::clone(&backings)));
        let engine = CachedMount::new(volume, kernel, cache, table.try_clone().expect("a descriptor"));
        Mount { engine: engine.expect("a readable table"), backings, table }
    }

    fn after_failover(self, cache: &Arc<FileCache>) -> Mount {
        Mount::over(cache, self.backings, self.table, 1 << 20)
    }

    async fn run(&self, op: Op) -> Outcome {
        let ctx = Ctx { cred: Cred { uid: 0, gid: 0 }, pid: 1, unique: 2, resent: false };
        Arc::clone(&self.engine).handle(op, ctx).await.expect("it succeeds")
    }

    /// Returns the handle and the backing ID.
    async fn open(&self, ino: Ino) -> (Handle, Option<u32>) {
        match self.run(Op::Open { ino, flags: OpenFlags { read: true, ..OpenFlags::default() } }).await {
            Outcome::Opened { handle, .. } => (handle, None),
            Outcome::Passthrough { handle, backing, .. } => (handle, Some(backing)),
            other => panic!("open: {other:?}"),
        }
    }

    /// The paused clock advances only when all other work is done.
    async fn close(&self, ino: Ino, handle: Handle) {
        self.run(Op::Release { ino, handle }).await;
        sleep(Duration::from_millis(1)).await;
    }

    /// Reads so many MiB of a file, and returns its backing ID.
    async fn read(&self, ino: Ino, mib: u64) -> Option<u32> {
        let (handle, backing) = self.open(ino).await;
        if backing.is_none() {
            let (len, flags) = ((mib * MIB) as u32, ReadFlags::default());
            self.run(Op::Read { ino, handle, offset: 0, len, flags }).await;
        }
        self.close(ino, handle).await;
        backing
    }

    /// The sizes of the files that the kernel keeps, in MiB, oldest first.
    fn kept(&self) -> Vec<u64> {
        let files = &self.backings.0.lock().1;
        files.values().map(|file| file.metadata().expect("a size").len().div_ceil(MIB)).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_copied_after_half_of_it_was_read() {
    let (mount, ino) = (Mount::new(&cache(100)), Ino(10));
    assert_eq!((mount.read(Ino(1), 5).await, mount.read(ino, 4).await), (None, None));
    assert_eq!(mount.kept(), [0; 0], "one is too small, and the other was only looked into");
    assert_eq!((mount.read(ino, 5).await, mount.read(ino, 5).await), (None, Some(1)));
    let mut copy = vec![0; content(ino).len()];
    mount.backings.0.lock().1[&1].read_exact_at(&mut copy, 0).expect("the whole file");
    assert!(copy == content(ino));
    let stats = mount.engine.stats();
    assert_eq!((stats.files, stats.bytes, stats.opens), (1, 10 * MIB - 100, 1));
}

#[tokio::test(start_paused = true)]
async fn overlapping_opens_are_of_one_kind_across_a_failover() {
    let (mount, plain, copied) = (Mount::new(&cache(100)), Ino(2), Ino(3));
    let (first, _) = mount.open(plain).await;
    assert_eq!((mount.read(plain, 2).await, mount.read(copied, 3).await), (None, None));
    assert_eq!((mount.kept(), mount.read(plain, 2).await), (vec![2, 3], None));
    let (second, backing) = mount.open(copied).await;

    // The next engine has no room for either.
    let mount = mount.after_failover(&cache(0));
    sleep(2 * CHECK).await;
    assert_eq!((mount.read(plain, 2).await, mount.read(copied, 3).await), (None, Some(2)));
    assert_eq!(backing, Some(2));
    // The kernel resends one of these.
    for (ino, handle) in [(plain, first), (copied, second), (copied, second)] {
        mount.close(ino, handle).await;
    }
    assert_eq!(mount.read(plain, 2).await, Some(1));
    sleep(2 * CHECK).await;
    assert_eq!((mount.read(copied, 3).await, mount.kept()), (None, vec![]));
}

#[tokio::test(start_paused = true)]
async fn only_idle_copies_make_way_whichever_mount_has_them() {
    let cache = cache(10);
    let (one, other) = (Mount::new(&cache), Mount::new(&cache));
    for ino in [2, 3, 4] {
        one.read(Ino(ino), ino).await;
    }
    other.read(Ino(5), 5).await;
    assert_eq!((one.kept(), other.kept()), (vec![2, 3, 4], vec![]));
    let _open = one.open(Ino(2)).await;
    one.read(Ino(3), 3).await;
    sleep(IDLE_MIN).await;
    for too_large in [11, 9] {
        other.read(Ino(too_large), too_large).await;
    }
    assert_eq!((one.kept(), other.kept()), (vec![2, 3, 4], vec![]));
    other.read(Ino(5), 5).await;
    assert_eq!((one.kept(), other.kept()), (vec![2, 3], vec![5]));
    drop(one);
    other.read(Ino(4), 4).await;
    assert_eq!(other.kept(), [5, 4], "an unmount frees its share");
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_copy_is_never_used_and_is_freed() {
    let mount = Mount::new(&cache(100));
    assert_eq!((mount.read(DAMAGED, 13).await, mount.read(DAMAGED, 13).await), (None, None));
    let registered = mount.backings.0.lock().0;
    assert_eq!((registered, mount.kept()), (2, vec![]));
    assert_eq!((mount.read(HANGING, 14).await, mount.read(HANGING, 14).await), (None, None));
    assert_eq!(mount.kept(), [4]);
    let mount = mount.after_failover(&cache(100));
    assert_eq!((mount.read(HANGING, 0).await, mount.kept()), (None, vec![]));
}
