//! A kernel whose queue and processes a test controls.

use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use types::Ino;
use vfs::{Filesystem, Handle, Kernel};

#[derive(Default)]
pub(super) struct FakeKernel {
    /// Releases are queued while this is locked.
    pub(super) queue: tokio::sync::Mutex<()>,
    /// The processes that have a file open.
    pub(super) open: Mutex<Vec<(u32, Ino)>>,
    /// The threads whose mounts have the option `noatime`.
    pub(super) noatime: Mutex<Vec<u32>>,
}

impl FakeKernel {
    pub(super) fn serve(self: &Arc<Self>, mount: &dyn Filesystem) {
        mount.attach(Arc::<FakeKernel>::downgrade(self));
    }
}

impl Kernel for FakeKernel {
    fn await_releases(self: Arc<Self>, _: Vec<Handle>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move { drop(self.queue.lock().await) })
    }

    fn has_open(&self, pid: u32, inos: &[Ino]) -> Option<bool> {
        Some(self.open.lock().iter().any(|(of, ino)| *of == pid && inos.contains(ino)))
    }

    fn users_of(&self, ino: Ino) -> Vec<u32> {
        self.open.lock().iter().filter(|(_, open)| *open == ino).map(|(pid, _)| *pid).collect()
    }

    fn keeps_atimes(&self, tid: u32) -> bool {
        self.noatime.lock().contains(&tid)
    }
}
