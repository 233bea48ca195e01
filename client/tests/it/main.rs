//! Volumes mounted for real, over metadata and data in memory.
//!
//! As root with /dev/fuse; elsewhere each test says that it was skipped.

mod close_to_open;
mod held;
mod intents;
mod moved;
mod overlay;
mod rollback;
mod service;
mod shared;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Ended, Mount, MountOptions, StartError, StopError, UnmountError};
use clock::SystemClock;
use extents::memory::MemoryStore;
use extents::{FixedPlacement, Group};
use meta_client::MetaService;
use namespace::{Answer, Query};
use service::MemoryMeta;
use test_support::pattern;
use tokio::runtime::Runtime;

/// The metadata and the disks of a test, which outlive its mounts.
struct World {
    meta: Arc<MemoryMeta>,
    store: Arc<MemoryStore>,
    groups: Vec<Group>,
    runtime: Runtime,
    starts: u64,
    dir: PathBuf,
    _folder: tempfile::TempDir,
}

impl World {
    fn new() -> Option<World> {
        if test_support::skip::unless_able_to_mount() {
            return None;
        }
        let (meta, id) = MemoryMeta::new();
        let store = Arc::new(MemoryStore::new(1 << 30));
        let groups = vec![Group::numbered(id, vec![store.clone()])];
        let folder = tempfile::tempdir().expect("a folder");
        fs::set_permissions(folder.path(), PermissionsExt::from_mode(0o755)).expect("open to all");
        let dir = folder.path().canonicalize().expect("its path");
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build();
        let runtime = runtime.expect("a runtime");
        Some(World { meta, store, groups, runtime, starts: 0, dir, _folder: folder })
    }

    fn options(&mut self) -> MountOptions {
        self.starts += 1;
        self.meta.register(1, self.starts);
        MountOptions {
            open_files: None,
            lease_term: None,
            file_cache: None,
            kept: fuse_mount::begin(&self.dir, "holdfast:main").expect("a mount").into(),
            threads: 2,
            session: client::SessionOptions {
                keys: None,
                volume: "main".to_string(),
                arena_bytes: 64 << 20,
                memory: Arc::default(),
                service: self.meta.clone(),
                placement: FixedPlacement::of(self.groups.clone()),
                read_cache: None,
                reservations: Arc::default(),
                node: 1,
                incarnation: self.starts,
                patience: Duration::ZERO,
                clock: Arc::new(SystemClock::new()),
                consistency: None,
            },
        }
    }

    fn mount(&mut self) -> Mount {
        let options = self.options();
        let served = async { client::open(options, |_| Ok(())).await?.serve().await };
        self.runtime.block_on(served).expect("a mount")
    }

    /// How many sessions are open.
    fn sessions(&self) -> usize {
        let ask = |query| self.runtime.block_on(self.meta.read(query)).expect("an answer");
        let Answer::Volume(volume) = ask(Query::VolumeByName { name: b"main".to_vec() }) else {
            panic!("no volume")
        };
        let Answer::Sessions(open) = ask(Query::Sessions { volume: volume.id }) else { panic!("no list") };
        open.len()
    }

    fn stop(&self, mount: Mount) {
        self.runtime.block_on(async {
            // The kernel closes a file a moment after close(2) of its last user.
            let began = Instant::now();
            while let Err(busy) = mount.unmount().await {
                assert!(began.elapsed() < Duration::from_secs(5), "it is in use: {busy}");
                std::thread::yield_now();
            }
            assert_eq!(mount.ended().await, Ended::Unmounted);
            mount.stop().await.expect("all is stored");
        });
    }
}

impl Drop for World {
    /// Removes the mount if a failed test has left it behind.
    fn drop(&mut self) {
        let flags = rustix::mount::UnmountFlags::DETACH;
        let _ = rustix::mount::unmount(&self.dir, flags);
    }
}

#[test]
fn what_was_written_is_there_after_the_next_mount() {
    let Some(mut world) = World::new() else { return };
    let mount = world.mount();
    fs::create_dir_all(world.dir.join("a/b")).expect("mkdir");
    for (name, len) in [("a/empty", 0), ("a/small", 100), ("a/b/large", 5 << 20), ("odd", 70_001)] {
        fs::write(world.dir.join(name), pattern(len, len as u64)).expect(name);
    }
    let mut file = File::options().append(true).open(world.dir.join("a/small")).expect("open");
    file.write_all(b"more").expect("append");
    drop(file);
    std::os::unix::fs::symlink("odd", world.dir.join("link")).expect("symlink");
    fs::rename(world.dir.join("odd"), world.dir.join("a/odd")).expect("rename");
    fs::remove_file(world.dir.join("a/empty")).expect("unlink");
    let check = |dir: &Path| {
        let small = fs::read(dir.join("a/small")).expect("read");
        assert_eq!(small, [pattern(100, 100).as_slice(), b"more"].concat());
        assert!(fs::read(dir.join("a/b/large")).expect("read") == pattern(5 << 20, 5 << 20));
        assert!(fs::read(dir.join("a/odd")).expect("read") == pattern(70_001, 70_001));
        assert_eq!(fs::read_link(dir.join("link")).expect("readlink"), Path::new("odd"));
        let mut names: Vec<_> =
            fs::read_dir(dir.join("a")).expect("readdir").map(|e| e.expect("entry").file_name()).collect();
        names.sort();
        assert_eq!(names, ["b", "odd", "small"]);
    };
    check(&world.dir);
    world.stop(mount);
    assert_eq!(fs::read_dir(&world.dir).expect("the bare folder").count(), 0);
    let mount = world.mount();
    check(&world.dir);
    world.stop(mount);
}

#[test]
fn a_mount_in_use_names_its_holder_and_is_detached_without_loss() {
    let Some(mut world) = World::new() else { return };
    let mount = world.mount();
    let mut file = File::create(world.dir.join("f")).expect("create");
    file.write_all(&pattern(300_000, 1)).expect("write");
    let busy = world.runtime.block_on(mount.unmount()).expect_err("in use");
    let UnmountError::Busy { users, .. } = busy else { panic!("{busy}") };
    assert!(users.iter().any(|user| user.to_string().contains(&std::process::id().to_string())), "{users:?}");
    world.runtime.block_on(async {
        mount.detach().await.expect("detach");
        mount.stop().await.expect("all is stored");
    });
    let late = file.write_all(b"late").expect_err("nothing would store it");
    assert_eq!(late.raw_os_error(), Some(5));
    drop(file);
    let mount = world.mount();
    assert!(fs::read(world.dir.join("f")).expect("read") == pattern(300_000, 1));
    world.stop(mount);
}

#[test]
fn a_stop_waits_until_the_disks_take_its_writes() {
    let Some(mut world) = World::new() else { return };
    let mount = world.mount();
    world.store.set_broken(true);
    let mut file = File::create(world.dir.join("f")).expect("create");
    file.write_all(&pattern(300_000, 4)).expect("it is accepted");
    world.runtime.block_on(async {
        mount.detach().await.expect("detach");
        let failures = || mount.stats().files.flush_failures;
        let repair = async {
            let before = failures();
            while failures() < before + 3 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            world.store.set_broken(false);
            Ok::<(), StopError>(())
        };
        tokio::try_join!(mount.stop(), repair).expect("all is stored");
    });
    assert_eq!(world.sessions(), 0);
    drop((file, mount));
    let mount = world.mount();
    assert!(fs::read(world.dir.join("f")).expect("read") == pattern(300_000, 4));
    world.stop(mount);
}

#[test]
fn set_id_bits_do_not_outlive_a_new_owner_or_a_stranger() {
    use std::os::unix::process::CommandExt;
    let Some(mut world) = World::new() else { return };
    let mount = world.mount();
    let (path, other) = (world.dir.join("f"), world.dir.join("g"));
    let mode = |path: &Path| fs::metadata(path).expect("stat").mode() & 0o7777;
    let set_id = |path: &Path| {
        fs::set_permissions(path, PermissionsExt::from_mode(0o6777)).expect("chmod");
        assert_eq!(mode(path), 0o6777);
    };
    File::create(&path).expect("create");
    File::create(&other).expect("create");
    for owner in [(Some(5), Some(6)), (None, None)] {
        set_id(&path);
        std::os::unix::fs::chown(&path, owner.0, owner.1).expect("chown");
        assert_eq!(mode(&path), 0o777, "chown to {owner:?}");
    }
    for script in ["echo more >> f", "truncate -s 1 f", "truncate -s 0 f"] {
        set_id(&path);
        set_id(&other);
        let mut shell = Command::new("sh");
        let done = shell.args(["-ec", script]).current_dir(&world.dir).uid(65534).gid(65534).status();
        assert!(done.expect("sh").success());
        assert_eq!((mode(&path), mode(&other)), (0o777, 0o6777), "{script}");
    }
    world.stop(mount);
    let mount = world.mount();
    assert_eq!((mode(&path), mode(&other)), (0o777, 0o6777), "stored");
    world.stop(mount);
}

#[test]
fn figures_say_what_was_done() {
    let Some(mut world) = World::new() else { return };
    let mount = world.mount();
    fs::write(world.dir.join("f"), pattern(10_000, 2)).expect("write");
    let file = File::open(world.dir.join("f")).expect("open");
    file.sync_all().expect("fsync");
    // An operation is counted after its answer was sent.
    while mount.stats().running > 0 {
        std::thread::yield_now();
    }
    let stats = mount.stats();
    let count = |kind| stats.operations.iter().find(|op| op.kind == kind).expect("its figures").succeeded;
    assert_eq!((count(client::OpKind::Create), count(client::OpKind::Fsync)), (1, 1));
    assert_eq!((stats.files.dirty_bytes, stats.arena_capacity), (0, 64 << 20));
    assert!(stats.files.nodes >= 1);
    drop(file);
    world.stop(mount);
}

#[test]
fn a_start_that_fails_says_why_and_leaves_the_volume_free() {
    let Some(mut world) = World::new() else { return };
    let refused = |world: &mut World, change: &dyn Fn(&mut MountOptions), keep: fn() -> io::Result<()>| {
        let mut options = world.options();
        change(&mut options);
        let place = options.kept.place.clone();
        let error = world.runtime.block_on(client::open(options, |_| keep())).err().expect("refused");
        place.unmount(true).expect("the mounter takes it away");
        error
    };
    let error = refused(&mut world, &|options| options.session.volume = "other".to_string(), || Ok(()));
    assert_eq!(error.to_string(), "volume 'other' does not exist");
    let error = refused(&mut world, &|options| options.session.arena_bytes = 1, || Ok(()));
    assert!(matches!(error, StartError::Arena(_)), "{error}");
    let error = refused(&mut world, &|_| {}, || Err(io::Error::other("no holder")));
    assert!(matches!(error, StartError::Keep(_)), "{error}");
    let mount = world.mount();
    world.stop(mount);
}
