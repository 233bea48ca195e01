//! The wrapper of a read-only volume's filesystem.

use std::fs::File;
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use types::{Errno, Ino};
use vfs::{Ctx, Filesystem, Op, OpFuture, OpenFlags, Outcome, StaleKernelState, Throttle};

use crate::files::{Backing, FileCacheStats, Files};
use crate::fill;
use crate::kernel::Kernel;
use crate::space::FileCache;
use crate::table::Table;

/// A mount whose files can never change, and are opened from their copies where they have one.
pub struct CachedMount {
    pub(crate) inner: Arc<dyn Filesystem>,
    pub(crate) kernel: Box<dyn Kernel>,
    pub(crate) cache: Arc<FileCache>,
    files: Mutex<Files>,
}

impl CachedMount {
    /// Wraps a filesystem. `table` is memory that the next engine of the mount gets too; it is empty at first. Must be called in a
    /// tokio runtime.
    ///
    /// # Errors
    /// The table cannot be read or written, or has another format.
    pub fn new(
        inner: Arc<dyn Filesystem>,
        kernel: Box<dyn Kernel>,
        cache: &Arc<FileCache>,
        table: File,
    ) -> io::Result<Arc<CachedMount>> {
        let (table, found) = Table::open(table)?;
        let (files, unusable) = Files::new(table, found);
        let mount =
            Arc::new(CachedMount { inner, kernel, cache: Arc::clone(cache), files: Mutex::new(files) });
        cache.add(&mount);
        let discarding = Arc::clone(&mount);
        tokio::task::spawn_blocking(move || unusable.into_iter().for_each(|one| discarding.discard(one)));
        Ok(mount)
    }

    /// What the mount has in the cache.
    pub fn stats(&self) -> FileCacheStats {
        self.files().stats
    }

    pub(crate) fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock()
    }

    /// Frees the space of a backing file that is not in use. Blocks.
    pub(crate) fn discard(&self, backing: Backing) {
        self.kernel.unregister(backing.id);
        self.files().note_discarded(backing);
    }

    async fn open(self: Arc<Self>, ino: Ino, flags: OpenFlags, ctx: Ctx) -> Result<Outcome, Errno> {
        let outcome = Arc::clone(&self.inner).handle(Op::Open { ino, flags }, ctx).await?;
        let Outcome::Opened { handle, .. } = outcome else { return Ok(outcome) };
        let backing = self.files().open(ino, handle);
        match backing {
            Ok(None) => Ok(outcome),
            // With O_DIRECT, the copy's filesystem would demand aligned reads.
            Ok(Some(backing)) => Ok(Outcome::Passthrough { handle, backing, direct: flags.direct }),
            Err(error) => {
                tracing::error!(%error, "cannot record an open file");
                Arc::clone(&self.inner).handle(Op::Release { ino, handle }, ctx).await.and(Err(Errno::ENOMEM))
            }
        }
    }
}

impl Filesystem for CachedMount {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        match op {
            Op::Open { ino, flags } => return Box::pin(self.open(ino, flags, ctx)),
            Op::Read { ino, len, .. } => self.files().note_read(ino, len),
            Op::Release { ino, handle } => {
                if let Some(served) = self.files().close(ino, handle) {
                    tokio::spawn(fill::run(Arc::downgrade(&self), Arc::clone(&self.cache), ino, served));
                }
            }
            _ => {}
        }
        Arc::clone(&self.inner).handle(op, ctx)
    }

    fn attach(&self, kernel: std::sync::Weak<dyn vfs::Kernel>) {
        self.inner.attach(kernel);
    }

    fn throttle(&self) -> Option<Arc<Throttle>> {
        self.inner.throttle()
    }

    fn answered(&self, unique: u64) {
        self.inner.answered(unique);
    }

    fn replied(&self, ctx: Ctx) {
        self.inner.replied(ctx);
    }

    fn resends_ended(&self, running: &[u64]) {
        self.inner.resends_ended(running);
    }

    fn stale_kernel_state(&self) -> StaleKernelState {
        self.inner.stale_kernel_state()
    }

    fn may_be_mapped(&self, _ino: Ino) -> bool {
        false
    }

    fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        self.inner.interrupt(unique, is_killed)
    }
}
