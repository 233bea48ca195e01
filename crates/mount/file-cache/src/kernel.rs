//! The registration of copies with the kernel.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

/// The backing files of a FUSE connection.
pub trait Kernel: Send + Sync + 'static {
    /// Has the kernel keep a file, and returns its backing ID, which is not 0.
    ///
    /// # Errors
    /// This process may not use passthrough, or the file's filesystem does not allow it.
    fn register(&self, copy: &File) -> io::Result<u32>;

    /// Has the kernel drop a file, if it has one with this ID. Blocks while the file's space is freed.
    fn unregister(&self, backing: u32);
}

/// The device of a mount.
impl Kernel for OwnedFd {
    fn register(&self, copy: &File) -> io::Result<u32> {
        fuse_mount::open_backing(self.as_fd(), copy.as_fd())
    }

    fn unregister(&self, backing: u32) {
        // An error means that an earlier engine has done it, or that the mount has ended.
        let _ = fuse_mount::close_backing(self.as_fd(), backing);
    }
}
