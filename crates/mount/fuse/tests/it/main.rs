//! Real mounts of a small tree in memory: what the kernel asks, and what it makes of the answers.
//!
//! As root with /dev/fuse; elsewhere each test says that it was skipped.

mod data;
mod killed;
mod later;
mod lifecycle;
mod mapped;
mod memory;
mod names;
mod requests;
mod scaling;
mod takeover;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fuse::Session;
use memory::Memory;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Runtime;

/// One mount at a time: a child that another test forks would for a moment hold this test's open files.
static ALONE: Mutex<()> = Mutex::new(());

/// A mounted tree, taken away at the end of the test.
struct Fixture {
    memory: Arc<Memory>,
    session: Session,
    dir: PathBuf,
    runtime: Runtime,
    _folder: tempfile::TempDir,
    _alone: MutexGuard<'static, ()>,
}

/// A folder that every user may enter, as its path in the mount table.
fn folder() -> (tempfile::TempDir, PathBuf) {
    use std::os::unix::fs::PermissionsExt;
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::set_permissions(folder.path(), PermissionsExt::from_mode(0o755)).expect("open to all");
    let path = folder.path().canonicalize().expect("its path");
    (folder, path)
}

/// Whether this machine can run the tests.
fn able() -> bool {
    let able = Path::new("/dev/fuse").exists() && rustix::process::geteuid().is_root();
    if !able {
        eprintln!("skipped: needs root and /dev/fuse");
    }
    able
}

/// A runtime with one thread.
fn runtime() -> Runtime {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_time().build().expect("a runtime")
}

/// Mounts with one thread, so that whatever blocks it would be seen; `None` where that cannot be.
fn fixture() -> Option<Fixture> {
    if !able() {
        return None;
    }
    let alone = ALONE.lock();
    let (folder, dir) = folder();
    let memory = Memory::new();
    let runtime = runtime();
    let begun = fuse_mount::begin(&dir, "holdfast:tested").expect("a mount");
    let session = Session::resume(memory.clone(), &begun.into(), 1, runtime.handle().clone());
    let session = session.expect("served");
    Some(Fixture { memory, session, dir, runtime, _folder: folder, _alone: alone })
}

impl Fixture {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.memory.gate.close(); // whatever still waits is answered
        if let Err(error) = self.session.detach() {
            eprintln!("{}: {error}", self.dir.display());
        }
    }
}

/// Waits until `holds`, or fails after ten seconds.
fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(10), "waited in vain until {what}");
        std::thread::yield_now();
    }
}
