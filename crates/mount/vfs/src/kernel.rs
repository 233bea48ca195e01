//! What a mount can learn about the kernel that sends its requests. A gateway has none.

use std::pin::Pin;
use std::sync::{Arc, Weak};

use types::Ino;

use crate::op::Handle;
use crate::vfs::Vfs;

/// The kernel's side of a mount.
pub trait Kernel: Send + Sync {
    /// Resolves once the release of each of these open files has been served, if its last close had returned before this call. It
    /// is ready at once if the kernel has nothing queued.
    fn await_releases(self: Arc<Self>, handles: Vec<Handle>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Whether a visible process has one of these files open. `None` if its descriptors cannot be inspected.
    fn has_open(&self, pid: u32, inos: &[Ino]) -> Option<bool>;

    /// The visible processes that have a file open. This inspects all descriptors of the machine.
    fn users_of(&self, ino: Ino) -> Vec<u32>;

    /// Whether a visible thread reaches the volume only through mounts with the option `noatime` or `ro`, or has exited.
    fn keeps_atimes(&self, tid: u32) -> bool;
}

impl Vfs {
    /// Connects the mount with its kernel. Only the first call has an effect.
    pub fn set_kernel(&self, kernel: Weak<dyn Kernel>) {
        let _ = self.kernel.set(kernel);
    }

    /// The kernel, while it is being served.
    pub fn kernel(&self) -> Option<Arc<dyn Kernel>> {
        self.kernel.get()?.upgrade()
    }
}
