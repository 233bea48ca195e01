//! One conformance suite for io_uring, threads and the simulated disk, followed by tests of disk files and
//! devices.

use device::{
    Backend, BlockDev, CreateError, Durability, FileDisk, IoBuf, IoClass, IoError, KEPT_FREE, OpenError,
    OpenOptions, SimDisk, create_disk_file, create_growing_disk_file, grow_disk_file, open_disk,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;
use types::ByteOffset;

const MIB: u64 = 1 << 20;

fn options(backend: Backend) -> OpenOptions {
    OpenOptions { backend, ..OpenOptions::default() }
}

/// Returns the backends available on this machine. If seccomp forbids io_uring, it prints a note and returns
/// only threads.
fn backends() -> Vec<Backend> {
    let (_folder, path) = file(MIB);
    match open_disk(&path, options(Backend::IoUring)) {
        Ok(_) => vec![Backend::IoUring, Backend::Threads],
        Err(OpenError::Backend { source, .. }) => {
            eprintln!("io_uring is unavailable: {source}");
            vec![Backend::Threads]
        }
        Err(error) => panic!("{error}"),
    }
}

fn file(bytes: u64) -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("disk");
    create_disk_file(&path, bytes).expect("a disk file");
    (folder, path)
}

/// Runs `check` on an 8 MiB disk of every kind, with and without O_DIRECT.
fn on_every_disk<F: Future<Output = ()>>(check: impl Fn(Arc<dyn BlockDev>) -> F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(check(Arc::new(SimDisk::new(8 * MIB))));
    for backend in backends() {
        for direct in [true, false] {
            let (_folder, path) = file(8 * MIB);
            let disk = open_disk(&path, OpenOptions { direct, ..options(backend) }).expect("open");
            assert_eq!(disk.backend(), backend);
            assert!(direct || !disk.is_direct());
            runtime.block_on(check(Arc::new(disk)));
        }
    }
}

fn filled(blocks: usize, fill: u8) -> IoBuf {
    IoBuf::from_bytes(&vec![fill; blocks * 4096])
}

async fn read(disk: &dyn BlockDev, block: u64, blocks: usize) -> Result<IoBuf, IoError> {
    disk.read(ByteOffset(block * 4096), IoBuf::zeroed(blocks * 4096), IoClass::Read).await
}

async fn write(
    disk: &dyn BlockDev,
    block: u64,
    bufs: Vec<IoBuf>,
    sync: Durability,
) -> Result<Vec<IoBuf>, IoError> {
    disk.write(ByteOffset(block * 4096), bufs, sync, IoClass::Write).await
}

#[test]
fn what_is_written_is_read_and_buffers_come_back() {
    on_every_disk(async |disk| {
        assert!(
            read(&*disk, 0, 512).await.expect("read").iter().all(|byte| *byte == 0),
            "a new disk is zero"
        );
        let bufs = vec![filled(1, 1), filled(3, 2), filled(100, 3)];
        let back = write(&*disk, 5, bufs, Durability::Buffered).await.expect("write");
        assert_eq!(
            back.iter().map(|buf| (buf.len() / 4096, buf[0])).collect::<Vec<_>>(),
            [(1, 1), (3, 2), (100, 3)]
        );
        disk.flush().await.expect("flush");
        write(&*disk, 6, vec![filled(1, 9)], Durability::Durable).await.expect("durable write");
        let buf = read(&*disk, 4, 106).await.expect("read");
        let fills: Vec<u8> = buf.chunks(4096).map(|block| block[4095]).collect();
        assert_eq!(fills[..6], [0, 1, 9, 2, 2, 3]);
        assert_eq!(fills[104..], [3, 0]);
        let end = disk.geometry().bytes / 4096;
        assert_eq!(end, 2048);
        write(&*disk, end - 1, vec![filled(1, 7)], Durability::Durable).await.expect("the last block");
        assert_eq!(read(&*disk, end - 1, 1).await.expect("read")[17], 7);
    });
}

#[tokio::test]
async fn small_reads_wait_for_their_ring_until_it_is_dropped() {
    let (_folder, path) = file(MIB);
    let disk = open_disk(&path, options(Backend::Auto)).expect("open");
    let Some(mut ring) = disk.read_ring().expect("a ring") else {
        return test_support::skip::because("no io_uring");
    };
    assert!(disk.read_ring().expect("no error").is_none());
    write(&disk, 0, vec![filled(64, 7)], Durability::Durable).await.expect("write");
    let small = |block: u64| disk.read(ByteOffset(block * 4096), IoBuf::zeroed(4096), IoClass::Read);
    let mut first = small(1);
    assert_eq!(read(&disk, 0, 64).await.expect("a large read needs no reaping")[0], 7);
    let mut poll = || first.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
    assert!(poll().is_pending());
    let bytes = loop {
        assert!(ring.reap());
        match poll() {
            std::task::Poll::Ready(bytes) => break bytes,
            std::task::Poll::Pending => std::thread::yield_now(),
        }
    };
    let left = small(2);
    drop(ring);
    for bytes in [bytes, left.await, small(3).await] {
        assert_eq!(bytes.expect("read")[4095], 7);
    }
}

#[test]
fn a_read_ring_ends_with_its_disk() {
    let (_folder, path) = file(MIB);
    let disk = open_disk(&path, options(Backend::Auto)).expect("open");
    let Some(mut ring) = disk.read_ring().expect("a ring") else {
        return test_support::skip::because("no io_uring");
    };
    drop(disk);
    open_disk(&path, options(Backend::Auto)).expect("the ring does not keep the lock");
    assert!(!ring.reap());
}

#[test]
fn what_does_not_fit_is_refused_and_harms_nothing() {
    on_every_disk(async |disk| {
        let misfit = |result: Result<(), IoError>| {
            assert!(matches!(result, Err(IoError::Misfit { .. })), "{result:?}")
        };
        let too_long = disk.geometry().max_io as usize / 4096 + 1;
        misfit(disk.read(ByteOffset(100), IoBuf::zeroed(4096), IoClass::Read).await.map(drop));
        misfit(read(&*disk, 0, 0).await.map(drop));
        misfit(read(&*disk, 0, too_long).await.map(drop));
        misfit(read(&*disk, 2047, 2).await.map(drop));
        misfit(disk.read(ByteOffset(u64::MAX - 4095), IoBuf::zeroed(8192), IoClass::Read).await.map(drop));
        misfit(write(&*disk, 2048, vec![filled(1, 1)], Durability::Buffered).await.map(drop));
        misfit(write(&*disk, 0, vec![], Durability::Buffered).await.map(drop));
        misfit(write(&*disk, 0, vec![filled(1, 1), filled(0, 1)], Durability::Durable).await.map(drop));
        misfit(write(&*disk, 0, vec![filled(too_long, 1)], Durability::Durable).await.map(drop));
        assert!(read(&*disk, 0, 4).await.expect("still there").iter().all(|byte| *byte == 0));
        write(&*disk, 0, vec![filled(too_long - 1, 1)], Durability::Durable).await.expect("the longest");
    });
}

#[test]
fn many_operations_fly_at_once_and_none_needs_to_be_awaited() {
    on_every_disk(async |disk| {
        let writes: Vec<_> = (0..600)
            .map(|n| {
                (
                    n,
                    disk.write(
                        ByteOffset(n * 4096),
                        vec![filled(1, n as u8)],
                        Durability::Buffered,
                        IoClass::Write,
                    ),
                )
            })
            .collect();
        // Drop every third future without awaiting it. Those writes must still happen.
        for (n, write) in writes {
            if n % 3 > 0 {
                write.await.expect("write");
            }
        }
        let flushes: Vec<_> = (0..20).map(|_| disk.flush()).collect();
        for flush in flushes {
            flush.await.expect("flush");
        }
        let reads: Vec<_> = (0..600).map(|n| read(&*disk, n, 1)).collect();
        for (n, read) in reads.into_iter().enumerate() {
            // A write whose future was dropped may still be in flight, so only the awaited writes are
            // certain.
            let buf = read.await.expect("read");
            assert!(buf[1] == n as u8 || (n % 3 == 0 && buf[1] == 0), "block {n}");
        }
    });
}

#[test]
fn a_dropped_disk_has_done_what_it_was_asked_for_and_is_free_at_once() {
    for backend in backends() {
        let (_folder, path) = file(4 * MIB);
        for round in 0..10_u8 {
            let disk = open_disk(&path, options(backend)).expect("free");
            for n in 0..300 {
                drop(disk.write(
                    ByteOffset(n * 4096),
                    vec![filled(1, round + 1)],
                    Durability::Buffered,
                    IoClass::Write,
                ));
            }
            drop(disk);
            let bytes = std::fs::read(&path).expect("read");
            assert!(bytes[..300 * 4096].iter().all(|byte| *byte == round + 1), "{backend:?}, round {round}");
        }
    }
}

#[test]
fn the_last_owner_may_go_on_the_disks_own_thread() {
    struct LastOwner(parking_lot::Mutex<Option<FileDisk>>, std::sync::mpsc::Sender<()>);
    impl std::task::Wake for LastOwner {
        fn wake(self: Arc<Self>) {
            drop(self.0.lock().take());
            self.1.send(()).expect("the test waits");
        }
    }
    for backend in backends() {
        let (_folder, path) = file(MIB);
        let disk = open_disk(&path, options(backend)).expect("open");
        let (gone, is_gone) = std::sync::mpsc::channel();
        let mut flush = disk.flush();
        let waker = Arc::new(LastOwner(parking_lot::Mutex::new(Some(disk)), gone));
        let task = std::task::Waker::from(Arc::clone(&waker));
        if flush.as_mut().poll(&mut std::task::Context::from_waker(&task)).is_ready() {
            continue;
        }
        is_gone.recv().expect("it was woken");
        open_disk(&path, options(backend)).expect("free");
    }
}

#[test]
fn a_disk_that_fails_a_write_is_gone() {
    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
    use std::os::fd::AsRawFd;
    for backend in backends() {
        let memory = memfd_create("disk", MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC).expect("memory");
        rustix::fs::ftruncate(&memory, MIB).expect("size");
        let path = PathBuf::from(format!("/proc/self/fd/{}", memory.as_raw_fd()));
        let disk = open_disk(&path, options(backend)).expect("open");
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(write(&disk, 3, vec![filled(1, 1)], Durability::Durable)).expect("write");
        fcntl_add_seals(&memory, SealFlags::WRITE).expect("seal");
        let result = runtime.block_on(write(&disk, 4, vec![filled(1, 1)], Durability::Buffered)).map(drop);
        assert!(
            matches!(result, Err(IoError::Failed { op: "write", errno: types::Errno::EPERM, .. })),
            "{result:?}"
        );
        assert_eq!(runtime.block_on(read(&disk, 3, 1)).map(drop), Err(IoError::Gone));
        assert_eq!(runtime.block_on(disk.flush()), Err(IoError::Gone));
    }
}

#[test]
fn a_disk_that_fails_a_read_goes_on() {
    // Truncating the file makes reads hit end of file.
    for backend in backends() {
        let (_folder, path) = file(MIB);
        let disk = open_disk(&path, options(backend)).expect("open");
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        std::fs::File::options().write(true).open(&path).and_then(|file| file.set_len(0)).expect("shrink");
        let result = runtime.block_on(read(&disk, 3, 1)).map(drop);
        assert!(
            matches!(result, Err(IoError::Failed { op: "read", errno: types::Errno::EIO, .. })),
            "{result:?}"
        );
        runtime
            .block_on(write(&disk, 3, vec![filled(1, 1)], Durability::Durable))
            .expect("a failed read harms nothing");
    }
}

#[test]
fn many_reads_each_get_their_own_blocks() {
    on_every_disk(async |disk| {
        write(&*disk, 0, (0..=255).map(|n| filled(1, n)).collect(), Durability::Buffered)
            .await
            .expect("write");
        // The reads are unsorted, include neighbors, gaps and overlaps, and exceed one io_uring submission.
        let places = [(9, 2), (0, 1), (1, 3), (6, 1), (2, 1), (2048, 1)].into_iter().chain([(200, 2); 300]);
        let reads = places.clone().map(|(block, blocks)| (ByteOffset(block * 4096), filled(blocks, 0xff)));
        for (read, (block, blocks)) in disk.read_many(reads.collect(), IoClass::Log).into_iter().zip(places) {
            let fills = read.await.map(|buf| buf.chunks(4096).map(|block| u64::from(block[9])).collect());
            let expected: Vec<u64> = (block..block + blocks as u64).collect();
            assert_eq!(fills.ok(), (block < 2048).then_some(expected));
        }
    });
}

#[tokio::test]
async fn a_read_does_not_fail_with_its_neighbor() {
    for backend in backends() {
        let (_folder, path) = file(MIB);
        let disk = open_disk(&path, options(backend)).expect("open");
        std::fs::File::options().write(true).open(&path).and_then(|file| file.set_len(8192)).expect("shrink");
        let reads = [0, 1, 3].map(|block| (ByteOffset(block * 4096), filled(1, 0)));
        let mut are_ok = Vec::new();
        for read in disk.read_many(reads.into(), IoClass::Read) {
            are_ok.push(read.await.is_ok());
        }
        assert_eq!(are_ok, [true, true, false], "{backend:?}");
    }
}

#[test]
fn a_disk_is_held_by_one_at_a_time() {
    let (_folder, path) = file(MIB);
    let disk = open_disk(&path, OpenOptions::default()).expect("open");
    assert!(matches!(open_disk(&path, OpenOptions::default()), Err(OpenError::Held { .. })));
    assert!(matches!(grow_disk_file(&path, 2 * MIB), Err(OpenError::Held { .. })));
    drop(disk);
    open_disk(&path, OpenOptions::default()).expect("free again");
}

#[test]
fn what_is_no_disk_is_refused_by_name() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = |name: &str| folder.path().join(name);
    let open =
        |path: &Path| open_disk(path, OpenOptions { min_bytes: MIB, ..OpenOptions::default() }).map(drop);
    assert!(matches!(open(&at("none")), Err(OpenError::Missing { .. })));
    assert!(matches!(open(folder.path()), Err(OpenError::NotADisk { .. })));
    assert!(matches!(open(Path::new("/dev/null")), Err(OpenError::NotADisk { .. })));
    std::fs::write(at("small"), [0; 8192]).expect("a file");
    let error = open(&at("small")).expect_err("small");
    assert!(matches!(error, OpenError::TooSmall { .. }));
    assert!(
        error
            .to_string()
            .ends_with("small is too small: its size is 8.0 KiB, but a disk needs at least 1.0 MiB"),
        "{error}"
    );
    std::fs::write(at("odd"), vec![0; MIB as usize + 100]).expect("a file");
    let odd = open_disk(&at("odd"), OpenOptions::default()).expect("open");
    assert_eq!(odd.geometry().bytes, MIB, "a part of a block is not used");
}

#[test]
fn a_disk_file_is_created_whole_or_not_at_all_and_grows() {
    use std::os::unix::fs::MetadataExt;
    let (folder, path) = file(3 * MIB + 17);
    let stat = std::fs::metadata(&path).expect("stat");
    assert_eq!((stat.len(), stat.blocks() * 512 >= 3 * MIB), (3 * MIB, true), "its blocks are reserved");
    assert!(matches!(create_disk_file(&path, MIB), Err(CreateError::Exists { .. })));
    std::fs::write(&path, vec![7; 3 * MIB as usize]).expect("fill");
    grow_disk_file(&path, 5 * MIB).expect("grow");
    grow_disk_file(&path, 5 * MIB).expect("nothing to do");
    let bytes = std::fs::read(&path).expect("read");
    assert_eq!((bytes.len() as u64, bytes[3 * MIB as usize - 1], bytes[3 * MIB as usize]), (5 * MIB, 7, 0));
    assert!(matches!(grow_disk_file(&path, MIB), Err(OpenError::TooSmall { .. })));
    let huge = folder.path().join("huge");
    let error = create_disk_file(&huge, 1 << 50).expect_err("no filesystem here holds a pebibyte");
    assert!(matches!(error, CreateError::NoSpace { .. } | CreateError::Io { .. }), "{error}");
    assert!(!huge.exists(), "nothing is left behind");
    let before = std::fs::metadata(&path).expect("stat").len();
    grow_disk_file(&path, 1 << 50).expect_err("no filesystem here holds a pebibyte");
    assert_eq!(std::fs::metadata(&path).expect("stat").len(), before);
}

#[tokio::test]
async fn a_disk_file_that_grows_tells_how_much_room_is_left_for_it() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("disk");
    create_growing_disk_file(&path, 64 * MIB).expect("a disk file");
    let disk = open_disk(&path, OpenOptions::default()).expect("open");
    assert_eq!(disk.reserved_end(0..64 * MIB), Ok(0));
    assert_eq!(disk.reserve(0..8 * MIB).await, Ok(true));
    assert_eq!(disk.reserved_end(0..64 * MIB), Ok(8 * MIB));
    let stat = rustix::fs::statvfs(&path).expect("its filesystem");
    let free = stat.f_bavail * stat.f_frsize - KEPT_FREE;
    // Allow a wide margin, because other processes write to the same filesystem.
    assert!(disk.unreserved().abs_diff(free) < free / 2, "{} of {free} bytes", disk.unreserved());
}

#[test]
fn in_a_scope_a_short_write_is_done_when_it_is_awaited() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    for backend in backends() {
        let (_folder, path) = file(8 * MIB);
        let disk = open_disk(&path, OpenOptions { direct: false, ..options(backend) }).expect("open");
        let byte = |block: usize| std::fs::read(&path).expect("read the file")[block * 4096];
        let scope = inline_poll::Scope::enter();
        let start = |block: u64| {
            disk.write(ByteOffset(block * 4096), vec![filled(1, 7)], Durability::Buffered, IoClass::Write)
        };
        // The caller may hold a lock: nothing may wait for the disk here.
        let (done, dropped, late) = (start(1), start(2), start(3));
        assert_eq!([1, 2, 3].map(byte), [0, 0, 0]);
        runtime.block_on(done).expect("written");
        drop(dropped);
        runtime.block_on(disk.flush()).expect("flushed within the call");
        assert_eq!([1, 2, 3].map(byte), [7, 0, 0]);
        drop(disk);
        let late = runtime.block_on(late).map(drop);
        assert_eq!(late, Err(IoError::Gone), "another process may have the disk now");
        drop(scope);
        assert_eq!([1, 2, 3].map(byte), [7, 0, 0]);
    }
}

/// A btrfs filesystem on a loop device, to test copy-on-write. Creating it returns `None` if that is not
/// possible here.
struct Btrfs(TempDir);

impl Btrfs {
    fn new(bytes: u64) -> Option<Btrfs> {
        let folder = tempfile::tempdir().expect("a folder");
        let (image, mount) = (folder.path().join("image"), folder.path().join("mount"));
        std::fs::create_dir(&mount).expect("a mount point");
        std::fs::File::create(&image).and_then(|file| file.set_len(bytes)).expect("an image");
        let run =
            |command: &mut std::process::Command| command.output().is_ok_and(|done| done.status.success());
        let made = run(std::process::Command::new("mkfs.btrfs").args(["-q", "-m", "single"]).arg(&image))
            && run(std::process::Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&mount));
        made.then_some(Btrfs(folder))
    }
}

impl Drop for Btrfs {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg(self.0.path().join("mount")).status();
    }
}

#[test]
fn a_disk_file_can_be_overwritten_when_its_filesystem_is_full() {
    use std::os::unix::fs::FileExt;
    if test_support::skip::unless_root() {
        return;
    }
    let Some(btrfs) = Btrfs::new(160 * MIB) else {
        return test_support::skip::because("needs mkfs.btrfs and a loop device");
    };
    let path = btrfs.0.path().join("mount/disk");
    create_disk_file(&path, 32 * MIB).expect("a disk file");
    let disk = std::fs::File::options().write(true).open(&path).expect("open");
    let write_all = |fill: u8, mebibytes: u64| {
        let mut blocks = 0..mebibytes;
        blocks.try_for_each(|at| disk.write_all_at(&vec![fill; MIB as usize], at * MIB))?;
        disk.sync_all()
    };
    write_all(1, 32).expect("the first time");
    let filler = std::fs::File::create(btrfs.0.path().join("mount/filler")).expect("another file");
    let mut at = 0;
    for len in [8 * MIB, MIB, 64 << 10] {
        while rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), at, len).is_ok() {
            at += len;
        }
    }
    assert!(at > 0 && at < 160 * MIB, "{at} bytes fill it");
    // A full btrfs takes more than a second for each MiB. With copy-on-write, the first MiB would already fail.
    write_all(2, test_support::settings::by_tier(2, 32)).expect("the second time");
}

#[test]
fn reads_that_threads_submit_at_the_same_moment_all_complete() {
    let (_folder, path) = file(MIB);
    let disk = open_disk(&path, options(Backend::Auto)).expect("open");
    let runtime = || tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let blocks = (0..4).map(|block| filled(1, block)).collect();
    runtime().block_on(write(&disk, 0, blocks, Durability::Durable)).expect("write");
    // No later read submits one that was left in the queue.
    let start = std::sync::Barrier::new(4);
    let read_in_rounds = |block: u8| {
        let runtime = runtime();
        for _ in 0..200 {
            start.wait();
            assert_eq!(runtime.block_on(read(&disk, block.into(), 1)).expect("read")[0], block);
        }
    };
    std::thread::scope(|scope| {
        for block in 0..4 {
            scope.spawn(move || read_in_rounds(block));
        }
    });
}
