//! Fills at the end of a file that another mount has truncated, while the kernel has the old size.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use namespace::SetAttr;
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Handle, Op, OpenFlags, Outcome, ReadFlags};

use super::{Mount, THREAD, World};
use crate::{Call, ThreadState, Threads};

const OLD: u64 = 7_000;
const NEW: u64 = 3_000;

/// A kernel that discards the replies to its first refreshes.
struct Kernel {
    discards: AtomicU64,
    size: AtomicU64,
    refreshes: AtomicU64,
}

impl Threads for Kernel {
    fn state(&self, _: u32) -> Option<ThreadState> {
        Some(ThreadState { is_runnable: false, cpu: Duration::ZERO })
    }

    fn call(&self, _: u32) -> Option<Call> {
        Some(Call::Read(3))
    }

    fn cached_size(&self, _: u32, _: u32) -> Option<u64> {
        Some(self.size.load(Ordering::Relaxed))
    }

    fn refresh_size(&self, _: u32, _: u32) -> BoxFuture<'static, ()> {
        if self.refreshes.fetch_add(1, Ordering::Relaxed) < self.discards.load(Ordering::Relaxed) {
            return Box::pin(ready(()));
        }
        self.size.store(NEW, Ordering::Relaxed);
        Box::pin(pending())
    }
}

/// Fills pages as a real kernel does, which takes the data in chunks. Returns how many bytes it gets.
async fn fill(mount: &Mount, (ino, handle): (Ino, Handle), pages: u32) -> Result<Option<usize>, Errno> {
    let flags = ReadFlags { fills_pages: true, vectored: true, ..ReadFlags::default() };
    let op = Op::Read { ino, handle, offset: 0, len: pages * process::page_size() as u32, flags };
    Ok(mount.shared.serve(op, Ctx { pid: THREAD, ..mount.ctx(0) }).await?.bytes_read())
}

#[tokio::test(start_paused = true)]
async fn a_short_fill_is_answered_only_when_the_kernel_has_the_new_size() {
    let modes = [Consistency::Strict, Consistency::Cached, Consistency::CloseToOpen];
    for (mode, is_counted) in modes.into_iter().flat_map(|mode| [(mode, true), (mode, false)]) {
        let world = World::new().with_leases();
        let (writer, kernel) = (
            world.mount().await,
            Arc::new(Kernel { discards: u64::MAX.into(), size: OLD.into(), refreshes: 0.into() }),
        );
        let (ino, _) = writer.create("file").await;
        assert_eq!(writer.write(ino, 0, &[1; OLD as usize]).await, Ok(OLD as u32));
        *world.page_cache.lock() = Some(Arc::new(|_| Box::pin(ready(Vec::new()))));
        let reader = world.mount_with(mode, kernel.clone()).await;
        reader.run(Op::Lookup { parent: Ino::ROOT, name: b"file".into() }).await.expect("lookup");
        let opened =
            reader.run(Op::Open { ino, flags: OpenFlags { read: true, ..OpenFlags::default() } }).await;
        let Ok(Outcome::Opened { handle, .. }) = opened else { panic!("{opened:?}") };
        let file = (ino, handle);
        assert_eq!(fill(&reader, file, 2).await, Ok(Some(OLD as usize)), "{mode}");
        if !is_counted {
            // As after a failover: the file is open, but this engine has no lookup of it.
            reader.forget(ino).await;
        }

        let set = SetAttr { size: Some(NEW), ..SetAttr::default() };
        writer.run(Op::SetAttr { ino, set, kill_priv: false }).await.expect("a truncation");
        // The kernel discards this reply too.
        reader.run(Op::GetAttr { ino }).await.expect("attributes");
        assert_eq!(fill(&reader, file, 2).await, Err(Errno::EAGAIN), "{mode}: read-ahead is refused");
        assert_eq!(fill(&reader, file, 1).await, Err(Errno::EINTR), "{mode}: the kernel keeps the old size");
        kernel.refreshes.store(0, Ordering::Relaxed);
        kernel.discards.store(1, Ordering::Relaxed);
        assert_eq!(fill(&reader, file, 1).await, Ok(Some(NEW as usize)), "{mode}");
        assert_eq!(kernel.size.load(Ordering::Relaxed), NEW, "{mode}");
        assert_eq!(fill(&reader, file, 2).await, Ok(Some(NEW as usize)), "{mode}: no doubt is left");
        assert_eq!(kernel.refreshes.load(Ordering::Relaxed), 2, "{mode}");
    }
}
