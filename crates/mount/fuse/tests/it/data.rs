//! Tests of file data: large, direct and mapped I/O, and the calls that the kernel handles without a request.

use std::fs::{self, File};
use std::io::{IoSlice, Read, Write as _};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};

use rustix::fs::{AtFlags, CWD, FlockOperation, SeekFrom, flock, linkat};
use rustix::io::{ReadWriteFlags, pwritev2};
use rustix::mm::{MapFlags, MsyncFlags, ProtFlags, mmap, msync, munmap};
use test_support::pattern;
use vfs::Op;

use crate::later::Write;
use crate::memory::NO_ROOM;
use crate::{fixture, wait_until};

/// Returns a page-aligned slice of `len` bytes within `space`.
fn aligned(space: &mut [u8], len: usize) -> &mut [u8] {
    let skip = space.as_ptr().align_offset(4096);
    &mut space[skip..skip + len]
}

#[test]
fn large_writes_and_reads_move_a_mebibyte_at_a_time() {
    let Some(mount) = fixture() else { return };
    let bytes = pattern(5 << 20, 0);
    let mut file = File::create(mount.path("f")).expect("create");
    file.write_all(&bytes).expect("write");
    file.sync_data().expect("fdatasync");
    file.sync_all().expect("fsync");
    drop(file);
    let ino = mount.memory.tree().find("f").expect("the file");
    assert!(mount.memory.tree().node(ino).data == bytes);
    let largest = mount.memory.asked(|op, _| match op {
        Op::Write { data, .. } => Some(data.len()),
        _ => None,
    });
    assert_eq!(largest.iter().max(), Some(&(1 << 20)), "{largest:?}");
    let syncs = mount.memory.asked(|op, _| match op {
        Op::Fsync { data_only, .. } => Some(*data_only),
        _ => None,
    });
    assert_eq!(syncs, [true, false]);
    let other = mount.memory.tree().put(b"g", &bytes);
    assert!(fs::read(mount.path("g")).expect("read") == bytes);
    let reads = mount.memory.asked(|op, _| matches!(op, Op::Read { ino, .. } if *ino == other).then_some(()));
    assert!(!reads.is_empty());
    let read = || mount.session.stats().snapshot().into_iter().find(|f| f.kind == fuse::OpKind::Read);
    // The metrics count an operation only after its reply is sent.
    wait_until("all bytes are counted", || read().is_some_and(|read| read.bytes == 5 << 20));
}

#[test]
fn direct_writes_and_reads_pass_the_page_cache() {
    let Some(mount) = fixture() else { return };
    let mut options = File::options();
    options.read(true).write(true).create(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC);
    let file = options.open(mount.path("f")).expect("open with O_DIRECT");
    let (mut out, mut back) = (vec![0; 3 << 20], vec![0; 3 << 20]);
    let out = aligned(&mut out, 2 << 20);
    out.copy_from_slice(&pattern(2 << 20, 0));
    file.write_all_at(out, 4096).expect("write");
    let back = aligned(&mut back, 2 << 20);
    for _ in 0..2 {
        file.read_exact_at(back, 4096).expect("read");
        assert!(back == out);
    }
    let reads = mount.memory.asked(|op, _| match op {
        Op::Read { len, .. } => Some(*len as usize),
        _ => None,
    });
    assert_eq!(reads.iter().sum::<usize>(), 4 << 20, "both reads came through: {reads:?}");
    let opened = mount.memory.asked(|op, _| match op {
        Op::Create { open, .. } => *open,
        _ => None,
    });
    assert!(opened[0].direct && opened[0].sync && opened[0].read && opened[0].write);
}

#[test]
fn a_direct_write_that_ends_later_leaves_no_old_page_behind() {
    let Some(mount) = fixture() else { return };
    for opened_before in [true, false] {
        let name = if opened_before { "before" } else { "after" };
        mount.memory.tree().put(name.as_bytes(), &[1; 8192]);
        let mut options = File::options();
        let direct = options.read(true).write(true).custom_flags(libc::O_DIRECT).open(mount.path(name));
        let direct = direct.expect("open");
        let plain = File::open(mount.path(name)).expect("open");
        let read = || {
            let mut bytes = [0; 8192];
            plain.read_exact_at(&mut bytes, 0).expect("read");
            bytes
        };
        if opened_before {
            assert_eq!(read(), [1; 8192]);
        }
        let mut space = vec![0; 16384];
        let new = aligned(&mut space, 8192);
        new.fill(2);
        mount.memory.stall(|op| matches!(op, Op::Write { .. }));
        let write = Write::begin(&direct, new, 0).expect("io_submit");
        wait_until("the write is there", || mount.memory.waiting() == 1);
        assert_eq!(read(), [1; 8192], "the kernel has these pages now");
        mount.memory.stall(|_| false);
        mount.memory.gate.add_permits(1);
        assert_eq!(write.end().expect("written"), 8192);
        assert_eq!(read(), [2; 8192]);
    }
}

#[test]
fn a_warm_up_request_reaches_the_filesystem_and_returns_its_count() {
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"f", b"some");
    let warm = |path, len| fuse_mount::warm(&File::open(path).expect("open"), 1 << 40, len, types::Nanos(-5));
    assert_eq!(warm(mount.dir.clone(), 0).expect("a directory"), 0);
    assert_eq!(warm(mount.path("f"), 1 << 33).expect("a file"), 1 << 33);
    let asked = mount.memory.asked(|op, _| match op {
        Op::Warm { offset, began, .. } => Some((*offset, began.0)),
        _ => None,
    });
    assert_eq!(asked, [(1 << 40, -5); 2]);
}

#[test]
fn a_mount_is_synced_through_any_of_its_files() {
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"f", b"some");
    for path in [mount.dir.clone(), mount.path("f")] {
        fuse::sync(&File::open(path).expect("open")).expect("synced");
    }
    let syncs = mount.memory.asked(|op, _| matches!(op, Op::SyncFs).then_some(()));
    assert_eq!(syncs.len(), 2);
    let elsewhere = fuse::sync(&File::open("/").expect("open")).expect_err("another filesystem");
    assert_eq!(elsewhere.raw_os_error(), Some(libc::ENOTTY));
}

/// A shared mapping of a file. Drop it before the mount, because the kernel writes its pages back on unmapping.
struct Mapping {
    at: *mut u8,
    len: usize,
}

#[allow(unsafe_code)]
impl Mapping {
    fn new(file: &File, len: usize) -> Mapping {
        let prot = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, and this value owns the mapping until it is dropped.
        let at = unsafe { mmap(std::ptr::null_mut(), len, prot, MapFlags::SHARED, file, 0) };
        Mapping { at: at.expect("mmap").cast(), len }
    }

    fn store(&self, at: usize, byte: u8) {
        assert!(at < self.len);
        // SAFETY: the offset is within the mapping, which has no other user.
        unsafe { self.at.add(at).write(byte) }
    }
}

#[allow(unsafe_code)]
impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: no reference to the mapping remains.
        unsafe { munmap(self.at.cast(), self.len) }.expect("munmap");
    }
}

#[test]
fn a_sync_of_the_mount_has_what_was_stored_through_mappings() {
    let Some(mount) = fixture() else { return };
    let ino = mount.memory.tree().put(b"f", &[0; 3 * 4096]);
    let file = File::options().read(true).write(true).open(mount.path("f")).expect("open");
    let map = Mapping::new(&file, 3 * 4096);
    let there = || mount.memory.tree().node(ino).data[5000];
    map.store(5000, 7);
    assert_eq!(there(), 0, "the kernel has written it by itself");
    fuse::sync(&File::open(&mount.dir).expect("open")).expect("synced");
    assert_eq!(there(), 7);
}

#[test]
fn a_write_says_by_itself_that_it_is_to_be_durable() {
    let Some(mount) = fixture() else { return };
    for (name, direct) in [("buffered", 0), ("direct", libc::O_DIRECT)] {
        let mut options = File::options();
        options.write(true).create(true).custom_flags(direct);
        let file = options.open(mount.path(name)).expect("open");
        let mut space = vec![0; 8192];
        let data = [IoSlice::new(aligned(&mut space, 4096))];
        for flags in [ReadWriteFlags::empty(), ReadWriteFlags::DSYNC, ReadWriteFlags::SYNC] {
            assert_eq!(pwritev2(&file, &data, 0, flags), Ok(4096), "{name} {flags:?}");
        }
        let ino = mount.memory.tree().find(name).expect("the file");
        let synced = mount.memory.asked(|op, _| match op {
            Op::Write { ino: written, flags, .. } if *written == ino => Some(flags.sync),
            _ => None,
        });
        assert_eq!(synced, [false, true, true], "{name}");
    }
}

#[allow(unsafe_code)]
#[test]
fn a_shared_mapping_is_written_back_by_msync() {
    let Some(mount) = fixture() else { return };
    let mut options = File::options();
    let file = options.read(true).write(true).create(true).open(mount.path("f")).expect("open");
    file.write_all_at(&pattern(8192, 0), 0).expect("write");
    // SAFETY: a new mapping of a file that this test alone has; it is used within its 8,192 bytes and unmapped below.
    unsafe {
        let prot = ProtFlags::READ | ProtFlags::WRITE;
        let map = mmap(std::ptr::null_mut(), 8192, prot, MapFlags::SHARED, &file, 0).expect("mmap");
        map.cast::<u8>().add(5000).write(0xa5);
        msync(map, 8192, MsyncFlags::SYNC).expect("msync");
        munmap(map, 8192).expect("munmap");
    }
    let ino = mount.memory.tree().find("f").expect("the file");
    let mut expected = pattern(8192, 0);
    expected[5000] = 0xa5;
    assert!(mount.memory.tree().node(ino).data == expected);
}

#[test]
fn what_is_stored_through_a_mapping_is_no_hole() {
    const PAGE: u64 = 4096;
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"f", &[0; 8 * PAGE as usize]);
    let file = File::options().read(true).write(true).open(mount.path("f")).expect("open");
    let reader = File::open(mount.path("f")).expect("open");
    let seek = |how| rustix::fs::seek(&reader, how);
    let map = Mapping::new(&file, 8 * PAGE as usize);
    let store = |page: u64| map.store((page * PAGE) as usize + 7, 1);
    assert_eq!(seek(SeekFrom::Data(0)), Err(rustix::io::Errno::NXIO));
    store(2);
    store(5);
    assert_eq!(seek(SeekFrom::Data(0)), Ok(2 * PAGE));
    store(3);
    assert_eq!(seek(SeekFrom::Hole(2 * PAGE)), Ok(4 * PAGE));
    assert_eq!(seek(SeekFrom::Data(4 * PAGE)), Ok(5 * PAGE));
    assert_eq!(seek(SeekFrom::Data(6 * PAGE)), Err(rustix::io::Errno::NXIO));
    store(6);
    store(7);
    assert_eq!(seek(SeekFrom::Hole(5 * PAGE)), Ok(8 * PAGE), "the end");
}

/// Checks a kernel behavior that docs/reference/semantics.md must describe.
#[test]
#[allow(unsafe_code)]
fn a_mapping_is_written_up_to_the_end_and_after_a_time_that_was_set() {
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"f", &[1; 100]);
    let file = File::options().read(true).write(true).open(mount.path("f")).expect("open");
    // SAFETY: a new mapping of a file that this test alone has; it is used within its one page and unmapped below.
    unsafe {
        let prot = ProtFlags::READ | ProtFlags::WRITE;
        let map = mmap(std::ptr::null_mut(), 4096, prot, MapFlags::SHARED, &file, 0).expect("mmap");
        map.cast::<u8>().add(50).write(2);
        map.cast::<u8>().add(200).write(3);
        file.set_modified(std::time::SystemTime::UNIX_EPOCH).expect("utimensat");
        munmap(map, 4096).expect("munmap");
    }
    drop(file);
    let asked = || {
        mount.memory.asked(|op, _| match op {
            Op::SetAttr { set, .. } if set.mtime.is_some() => Some(0),
            Op::Write { data, .. } => Some(data.len()),
            _ => None,
        })
    };
    wait_until("it is written", || asked().len() > 1);
    assert_eq!(asked(), [0, 100]);
}

#[test]
fn copies_and_holes_are_asked_for() {
    let Some(mount) = fixture() else { return };
    let bytes = pattern(100_000, 0);
    mount.memory.tree().put(b"f", &bytes);
    // std::fs::copy tries copy_file_range first
    fs::copy(mount.path("f"), mount.path("g")).expect("copy");
    let copies = mount.memory.asked(|op, _| matches!(op, Op::CopyRange { .. }).then_some(()));
    assert!(!copies.is_empty());
    let mut file = File::open(mount.path("g")).expect("open");
    let mut copied = Vec::new();
    file.read_to_end(&mut copied).expect("read");
    assert!(copied == bytes);
    let seek = |how| rustix::fs::seek(&file, how);
    assert_eq!(seek(SeekFrom::Data(10)), Ok(10));
    assert_eq!(seek(SeekFrom::Hole(10)), Ok(100_000));
    assert_eq!(seek(SeekFrom::Data(100_000)), Err(rustix::io::Errno::NXIO));
}

#[test]
fn what_is_not_built_is_left_to_the_kernel() {
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"g", b"some");
    let file = File::open(mount.path("g")).expect("open");
    // File locks work between two open files without any request.
    let other = File::open(mount.path("g")).expect("open");
    flock(&file, FlockOperation::LockExclusive).expect("lock");
    assert_eq!(flock(&other, FlockOperation::NonBlockingLockShared), Err(rustix::io::Errno::WOULDBLOCK));
    // access(2) is decided by the kernel
    rustix::fs::access(mount.path("g"), rustix::fs::Access::READ_OK).expect("access");
    // poll(2): always ready
    let mut polled = [rustix::event::PollFd::new(&file, rustix::event::PollFlags::IN)];
    assert_eq!(rustix::event::poll(&mut polled, None), Ok(1));
}

#[test]
fn a_file_without_a_name_gets_one_unless_it_is_exclusive() {
    let Some(mount) = fixture() else { return };
    let open = |flags| {
        let mut options = File::options();
        options.read(true).write(true).mode(0o640).custom_flags(libc::O_TMPFILE | flags);
        options.open(&mount.dir).expect("open")
    };
    let link = |file: &File, name: &str| {
        let from = format!("/proc/self/fd/{}", file.as_raw_fd());
        linkat(CWD, from, CWD, mount.path(name), AtFlags::SYMLINK_FOLLOW)
    };
    let (file, exclusive) = (open(0), open(libc::O_EXCL));
    file.write_all_at(b"some", 0).expect("write");
    assert_eq!(file.metadata().expect("stat").nlink(), 0);
    assert_eq!(fs::read_dir(&mount.dir).expect("list").count(), 0);
    assert_eq!(link(&exclusive, "x"), Err(rustix::io::Errno::NOENT));
    assert_eq!(link(&file, "f"), Ok(()));
    drop(file);
    assert_eq!(fs::read(mount.path("f")).expect("read"), b"some");
    let meta = fs::metadata(mount.path("f")).expect("stat");
    assert_eq!((meta.nlink(), meta.mode() & 0o777), (1, 0o640));
}

#[test]
fn statx_shows_the_time_of_birth() {
    use std::time::{Duration, SystemTime};
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"f", b"some");
    let born = fs::metadata(mount.path("f")).expect("stat").created().expect("a time of birth");
    assert_eq!(born, SystemTime::UNIX_EPOCH + Duration::from_nanos(1_000_000_007));
}

#[test]
fn what_a_write_did_not_store_is_not_read_from_the_page_cache() {
    let Some(mount) = fixture() else { return };
    // Each case is the offset, the number of bytes that fit, and the number of further bytes that do not.
    let writes =
        [(0, 0, 256 << 10), (100, 0, 200_000), (8_192, 0, 200_001), (5_000, 0, 10), (0, 5_000, 150_000)];
    for is_cached in [false, true] {
        for (at, fit, more) in writes {
            let (name, mut stored) = (format!("{is_cached}-{at}-{fit}"), pattern(300_000, 0));
            mount.memory.tree().put(name.as_bytes(), &stored);
            let file = File::options().read(true).write(true).open(mount.path(&name)).expect("open");
            let read = || {
                let mut bytes = vec![0; 300_000];
                file.read_exact_at(&mut bytes, 0).map(|()| bytes).expect("read")
            };
            assert!(!is_cached || read() == stored);
            let written = file.write_at(&[vec![1; fit], vec![NO_ROOM[0]; more]].concat(), at as u64);
            assert_eq!(written.ok(), (fit > 0).then_some(fit), "{name}");
            stored[at..at + fit].fill(1);
            wait_until(&name, || read() == stored);
        }
    }
}
