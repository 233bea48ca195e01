//! Tests of files that are open with `O_DIRECT` and `O_DSYNC`, whose writes the kernel sends in parallel.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use vfs::Op;

use crate::{Fixture, fixture, wait_until};

const PAGE: usize = 4096;

/// Creates a file of eight pages, and opens it. `None` if the kernel would not write it in parallel.
fn opened(mount: &Fixture) -> Option<File> {
    if !mount.agreed.writes_in_parallel() {
        test_support::skip::because("the kernel is older than Linux 6.9");
        return None;
    }
    mount.memory.tree().put(b"f", &[1; 8 * PAGE]);
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC);
    Some(options.open(mount.path("f")).expect("open"))
}

#[test]
fn eight_writers_of_a_file_wait_together_and_send_one_request_each() {
    let Some(mount) = fixture() else { return };
    let Some(file) = opened(&mount) else { return };
    mount.memory.stall(|op| matches!(op, Op::Write { .. }));
    std::thread::scope(|scope| {
        for page in 0..8 {
            let file = &file;
            scope.spawn(move || file.write_all_at(&[2; PAGE], page * PAGE as u64).expect("write"));
        }
        // Release the writers after a failure too, or the scope would never end.
        let waited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_until("all writes are there", || mount.memory.waiting() == 8);
        }));
        mount.memory.gate.add_permits(8);
        assert!(waited.is_ok());
    });
    let requests = mount.memory.asked(|op, _| match op {
        Op::Write { flags, .. } => Some(flags.sync),
        Op::Fsync { .. } => Some(false),
        _ => None,
    });
    assert_eq!(requests, [true; 8]);
}

#[test]
#[allow(unsafe_code)]
fn such_a_file_is_coherent_with_its_mappings_and_with_buffered_readers() {
    let Some(mount) = fixture() else { return };
    let Some(file) = opened(&mount) else { return };
    let buffered = File::open(mount.path("f")).expect("open");
    let first_byte = |file: &File| {
        let mut page = [0; PAGE];
        file.read_exact_at(&mut page, 0).expect("read");
        page[0]
    };
    assert_eq!(first_byte(&buffered), 1);
    file.write_all_at(&[2; PAGE], 0).expect("write");
    assert_eq!(first_byte(&buffered), 2);
    // SAFETY: a new mapping of a file that this test alone has; it is used within its one page and unmapped below.
    unsafe {
        let prot = ProtFlags::READ | ProtFlags::WRITE;
        let map = mmap(std::ptr::null_mut(), PAGE, prot, MapFlags::SHARED, &file, 0).expect("mmap");
        map.cast::<u8>().write_volatile(3);
        assert_eq!(first_byte(&file), 3);
        file.write_all_at(&[4; PAGE], 0).expect("write");
        assert_eq!(map.cast::<u8>().read_volatile(), 4);
        munmap(map, PAGE).expect("munmap");
    }
    // The descriptor keeps bypassing the page cache.
    fcntl_setfl(&file, OFlags::empty()).expect("fcntl");
    file.write_all_at(&[5; 10], 0).expect("write");
    assert_eq!(first_byte(&buffered), 5);
    let is_direct = mount.memory.asked(|op, _| match op {
        Op::Write { flags, .. } if !flags.write_back => Some(flags.direct),
        _ => None,
    });
    assert_eq!(is_direct, [true; 3]);
}
