//! Integration tests that mount a small in-memory filesystem, and check the kernel's requests and its handling of the
//! replies.
//!
//! They need root and /dev/fuse, and are skipped otherwise.

mod data;
mod killed;
mod later;
mod lifecycle;
mod mapped;
mod memory;
mod names;
mod parallel;
mod requests;
mod scaling;
mod takeover;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fuse::Session;
use memory::Memory;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Runtime;

/// Allows only one mount at a time, because a child that another test forks would briefly hold this test's open
/// files.
static ALONE: Mutex<()> = Mutex::new(());

/// A mounted in-memory filesystem, which is unmounted at the end of the test.
struct Fixture {
    memory: Arc<Memory>,
    session: Session,
    agreed: fuse_mount::NegotiatedInit,
    dir: PathBuf,
    runtime: Runtime,
    _folder: tempfile::TempDir,
    _alone: MutexGuard<'static, ()>,
}

/// Creates a temporary directory that every user may enter, and returns it with its canonical path.
fn folder() -> (tempfile::TempDir, PathBuf) {
    use std::os::unix::fs::PermissionsExt;
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::set_permissions(folder.path(), PermissionsExt::from_mode(0o755)).expect("open to all");
    let path = folder.path().canonicalize().expect("its path");
    (folder, path)
}

/// A runtime with one thread.
fn runtime() -> Runtime {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_time().build().expect("a runtime")
}

/// Mounts with a single thread, so that any blocking of that thread shows. Returns `None` if this machine cannot
/// mount.
fn fixture() -> Option<Fixture> {
    if test_support::skip::unless_able_to_mount() {
        return None;
    }
    let alone = ALONE.lock();
    let (folder, dir) = folder();
    let memory = Memory::new();
    let runtime = runtime();
    let begun = fuse_mount::begin(&dir, "holdfast:tested").expect("a mount");
    let held: fuse::HeldMount = begun.into();
    let session = Session::resume(memory.clone(), &held, 1, runtime.handle().clone());
    let session = session.expect("served");
    Some(Fixture { memory, session, agreed: held.agreed, dir, runtime, _folder: folder, _alone: alone })
}

impl Fixture {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.memory.gate.close(); // Releases all stalled operations.
        if let Err(error) = self.session.detach() {
            eprintln!("{}: {error}", self.dir.display());
        }
    }
}

/// Waits until `holds` returns true, and panics after ten seconds.
fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(10), "waited in vain until {what}");
        std::thread::yield_now();
    }
}
