//! The requests of FUSE. The kernel refuses all changes by itself, because the mount is read-only.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use fuser::{
    Errno, FileHandle, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen,
    ReplyXattr, Request,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::directory::OpenDirectory;
use crate::error::RequestError;
use crate::file::OpenFile;
use crate::tree::{Node, Tree};

/// How long the kernel may cache names and attributes. They never change.
const VALID: Duration = Duration::from_secs(365 * 86_400);

/// The longest time of a request. The store gives up earlier, but requests that wait for each other would add up its patience.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(15 * 60);

/// The most reads that the kernel sends ahead, for all files together.
const BACKGROUND_MAX: u16 = 256;

/// The values of `whence` that the kernel passes on; see lseek(2).
const SEEK_DATA: i32 = 3;
const SEEK_HOLE: i32 = 4;

/// Open files or directories, by their handles.
struct Handles<T> {
    open: Mutex<BTreeMap<u64, Arc<T>>>,
    next: AtomicU64,
}

impl<T> Handles<T> {
    fn new() -> Handles<T> {
        Handles { open: Mutex::default(), next: AtomicU64::new(1) }
    }

    fn add(&self, opened: T) -> FileHandle {
        let handle = self.next.fetch_add(1, Relaxed);
        self.open.lock().insert(handle, Arc::new(opened));
        FileHandle(handle)
    }

    fn get(&self, handle: FileHandle) -> Option<Arc<T>> {
        self.open.lock().get(&handle.0).cloned()
    }

    fn remove(&self, handle: FileHandle) {
        self.open.lock().remove(&handle.0);
    }
}

pub(crate) struct BackupFilesystem {
    tree: Arc<Tree>,
    runtime: Handle,
    checks_permissions: bool,
    files: Arc<Handles<OpenFile>>,
    directories: Handles<tokio::sync::Mutex<OpenDirectory>>,
}

impl BackupFilesystem {
    /// Its requests run on the current runtime.
    pub(crate) fn new(tree: Tree, checks_permissions: bool) -> BackupFilesystem {
        BackupFilesystem {
            tree: Arc::new(tree),
            runtime: Handle::current(),
            checks_permissions,
            files: Arc::new(Handles::new()),
            directories: Handles::new(),
        }
    }
}

/// Awaits the work for a request about a node, and translates its error.
async fn outcome<T>(
    tree: &Tree,
    node: INodeNo,
    work: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, Errno> {
    let result = tokio::time::timeout(REQUEST_TIME_MAX, work).await.unwrap_or(Err(RequestError::TimedOut));
    result.map_err(|error| match error {
        RequestError::NotFound => Errno::ENOENT,
        RequestError::WrongType => Errno::EINVAL,
        RequestError::Backup(_) | RequestError::Unreadable | RequestError::TimedOut => {
            tree.warn(node.0, &error);
            Errno::EIO
        }
    })
}

/// Answers with a value or a list of extended attributes. A `size` of 0 asks for the length.
fn reply_xattr(reply: ReplyXattr, size: u32, found: Result<Vec<u8>, Errno>) {
    match found {
        Ok(bytes) if size == 0 => reply.size(bytes.len() as u32),
        Ok(bytes) if bytes.len() <= size as usize => reply.data(&bytes),
        Ok(_) => reply.error(Errno::ERANGE),
        Err(errno) => reply.error(errno),
    }
}

impl Filesystem for BackupFilesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let mut needed = InitFlags::FUSE_DO_READDIRPLUS | InitFlags::FUSE_PARALLEL_DIROPS;
        // This flag also turns on the checks of the modes.
        needed.set(InitFlags::FUSE_POSIX_ACL, self.checks_permissions);
        let cached = InitFlags::FUSE_CACHE_SYMLINKS & config.capabilities();
        config.add_capabilities(needed | cached).map_err(|lacking| {
            io::Error::other(format!("the kernel's FUSE lacks {lacking:?}; use Linux 5.10 or later"))
        })?;
        // Only 0 is refused.
        let _ = config.set_max_background(BACKGROUND_MAX);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (tree, name) = (self.tree.clone(), name.as_bytes().to_vec());
        self.runtime.spawn(async move {
            match outcome(&tree, parent, tree.lookup(parent.0, &name)).await {
                Ok(attributes) => reply.entry(&VALID, &attributes, Generation(0)),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let tree = self.tree.clone();
        self.runtime.spawn(async move {
            match outcome(&tree, node, tree.attributes(node.0)).await {
                Ok(attributes) => reply.attr(&VALID, &attributes),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn readlink(&self, _: &Request, node: INodeNo, reply: ReplyData) {
        let tree = self.tree.clone();
        self.runtime.spawn(async move {
            match outcome(&tree, node, tree.link_target(node.0)).await {
                Ok(target) => reply.data(&target),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn getxattr(&self, _: &Request, node: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let (tree, name) = (self.tree.clone(), name.as_bytes().to_vec());
        self.runtime.spawn(async move {
            let found = outcome(&tree, node, tree.xattr(node.0, &name)).await;
            reply_xattr(reply, size, found.and_then(|value| value.ok_or(Errno::ENODATA)));
        });
    }

    fn listxattr(&self, request: &Request, node: INodeNo, size: u32, reply: ReplyXattr) {
        let (tree, is_root) = (self.tree.clone(), request.uid() == 0);
        self.runtime.spawn(async move {
            let found = outcome(&tree, node, tree.xattr_names(node.0, is_root)).await;
            reply_xattr(reply, size, found);
        });
    }

    fn open(&self, _: &Request, node: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let Ok(Node::Inode(volume, ino)) = self.tree.node(node.0) else { return reply.error(Errno::EINVAL) };
        let (tree, files) = (self.tree.clone(), self.files.clone());
        self.runtime.spawn(async move {
            match outcome(&tree, node, OpenFile::open(volume, ino)).await {
                Ok(file) => reply.opened(files.add(file), FopenFlags::FOPEN_KEEP_CACHE),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn read(
        &self,
        _: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(file) = self.files.get(handle) else { return reply.error(Errno::EBADF) };
        let tree = self.tree.clone();
        self.runtime.spawn(async move {
            match outcome(&tree, node, file.read(offset, size)).await {
                Ok(bytes) => reply.data(&bytes),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn lseek(
        &self,
        _: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        let Some(file) = self.files.get(handle) else { return reply.error(Errno::EBADF) };
        let Ok(offset) = u64::try_from(offset) else { return reply.error(Errno::ENXIO) };
        let tree = self.tree.clone();
        self.runtime.spawn(async move {
            let found = match whence {
                SEEK_DATA => outcome(&tree, node, file.next_data(offset)).await,
                SEEK_HOLE => outcome(&tree, node, file.next_hole(offset)).await,
                _ => Err(Errno::EINVAL),
            };
            match found.and_then(|found| found.ok_or(Errno::ENXIO)) {
                Ok(found) => reply.offset(found as i64),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.files.remove(handle);
        reply.ok();
    }

    fn opendir(&self, _: &Request, node: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let directory = tokio::sync::Mutex::new(OpenDirectory::new(&self.tree, node.0));
        reply.opened(
            self.directories.add(directory),
            FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_CACHE_DIR,
        );
    }

    fn readdirplus(
        &self,
        _: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let Some(directory) = self.directories.get(handle) else { return reply.error(Errno::EBADF) };
        let tree = self.tree.clone();
        self.runtime.spawn(async move {
            let mut directory = directory.lock().await;
            let items = match outcome(&tree, node, directory.read(&tree, offset)).await {
                Ok(items) => items,
                Err(errno) => return reply.error(errno),
            };
            for (item, next) in items.iter().zip(offset + 1..) {
                let (name, attributes) = (OsStr::from_bytes(&item.name), &item.attributes);
                let valid = if item.is_known { VALID } else { Duration::ZERO };
                if reply.add(attributes.ino, next, name, &valid, attributes, Generation(0)) {
                    break;
                }
            }
            reply.ok();
        });
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.directories.remove(handle);
        reply.ok();
    }
}
