//! Asynchronous writes that fail on one of two mounts, after which the kernel truncates the file to its cached size.

use std::fs::{self, File};
use std::io::Write;

use super::shared::{Two, python};

/// Runs writes of io_submit(2) and io_uring(7), and sets a size by io_uring; each returns the result, a negative errno if it failed.
const ASYNCHRONOUS: &str = r#"
import ctypes, errno, mmap, os, struct, sys
call = ctypes.CDLL(None, use_errno=True).syscall
call.restype = ctypes.c_long
number = ctypes.c_long

def io_submit(fd, address, length, offset):
    context, done = ctypes.c_ulong(0), ctypes.create_string_buffer(32)
    assert call(206, 1, ctypes.byref(context)) == 0
    block = struct.pack("QIIHhIQQqQII", 0, 0, 0, 1, 0, fd, address, length, offset, 0, 0, 0)
    block = ctypes.create_string_buffer(block)
    at = ctypes.c_void_p(ctypes.addressof(block))
    if call(209, context, number(1), ctypes.byref(at)) < 0:
        return -ctypes.get_errno()
    assert call(208, context, number(1), number(1), done, None) == 1
    return struct.unpack("QQqq", done.raw)[2]

class Ring:
    def __init__(self):
        told = ctypes.create_string_buffer(120)
        self.fd = call(425, 4, told)
        if self.fd < 0: return
        self.tail, self.mask, self.array = (struct.unpack_from("I", told, 40 + at)[0] for at in (4, 8, 24))
        self.done_head, self.done_mask, self.done = (struct.unpack_from("I", told, 80 + at)[0] for at in (0, 8, 20))
        self.asked = mmap.mmap(self.fd, self.array + 16)
        self.told = mmap.mmap(self.fd, self.done + 16 * 8, offset=0x8000000)
        self.entries = mmap.mmap(self.fd, 64 * 4, offset=0x10000000)
    def run(self, what, fd, address, length, offset):
        get = lambda ring, at: struct.unpack_from("I", ring, at)[0]
        tail = get(self.asked, self.tail)
        at = tail & get(self.asked, self.mask)
        entry = struct.pack("BBHiQQIIQ", what, 0, 0, fd, offset, address, length, 0, 7) + bytes(24)
        self.entries[64 * at:64 * at + 64] = entry
        struct.pack_into("I", self.asked, self.array + 4 * at, at)
        struct.pack_into("I", self.asked, self.tail, tail + 1)
        assert call(426, self.fd, 1, 1, 1, None, number(0)) == 1
        head = get(self.told, self.done_head)
        result = struct.unpack_from("Qii", self.told, self.done + 16 * (head & get(self.told, self.done_mask)))[1]
        struct.pack_into("I", self.told, self.done_head, head + 1)
        return result
    def write(self, *words): return self.run(23, *words)
    def truncate(self, fd, size): return self.run(55, fd, 0, 0, size)

ring = Ring()
"#;

#[test]
fn a_failed_asynchronous_write_takes_nothing_from_others() {
    let Some(mut two) = Two::new() else { return };
    if !cfg!(target_arch = "x86_64") {
        return test_support::skip::because("the program has the system calls of x86-64");
    }
    let [a, b] = two.dirs.clone();
    for (way, direct) in [("io_submit", 0), ("io_submit", 1), ("ring.write", 0), ("ring.write", 1)] {
        fs::write(a.join("log"), [1; 4096]).expect("write");
        let mut log = File::options().append(true).open(b.join("log")).expect("open");
        // The kernel knows the size that it has seen last. No byte can be read at address 8.
        let program = format!(
            "{ASYNCHRONOUS}\n\
             if '{way}' == 'ring.write' and ring.fd < 0: print('no io_uring'); sys.exit()\n\
             fd = os.open(sys.argv[1], os.O_RDWR | {direct} * os.O_DIRECT)\n\
             os.fstat(fd)\n\
             other = os.open(sys.argv[1].replace('/a/', '/b/'), os.O_WRONLY | os.O_APPEND)\n\
             os.write(other, bytes([2]) * 4096)\n\
             print({way}(fd, 8, 4096, 4096))"
        );
        let told = python(&program, &a.join("log"));
        assert!(["-14", "no io_uring"].contains(&told.as_str()), "{way}: {told}");
        log.write_all(b"more").expect("append");
        if told == "-14" {
            assert_eq!(fs::read(b.join("log")).expect("read").len(), 8196, "{way} {direct}");
        }
    }
    // A truncation that an application requests still takes effect.
    let cut = format!(
        "{ASYNCHRONOUS}\n\
         fd = os.open(sys.argv[1], os.O_RDWR)\n\
         os.ftruncate(fd, 99)\n\
         assert os.fstat(fd).st_size == 99\n\
         if ring.fd >= 0 and ring.truncate(fd, 9) != -errno.EINVAL: assert os.fstat(fd).st_size == 9"
    );
    assert_eq!(python(&cut, &a.join("log")), "");
    two.end();
}

#[test]
fn an_asynchronous_read_ends_where_the_kernel_knows_the_end() {
    let Some(mut two) = Two::new() else { return };
    if !cfg!(target_arch = "x86_64") {
        return test_support::skip::because("the program has the system calls of x86-64");
    }
    let program = format!(
        "{ASYNCHRONOUS}\n\
         if ring.fd < 0: sys.exit()\n\
         here, there = (os.open(os.path.join(sys.argv[1], mount, 'file'), os.O_RDWR | os.O_CREAT) for mount in 'ab')\n\
         os.fstat(here)\n\
         os.write(there, b'more')\n\
         page = mmap.mmap(-1, 4096)\n\
         address = ctypes.addressof(ctypes.c_char.from_buffer(page))\n\
         read = lambda: ring.run(22, here, address, 4, 0)\n\
         assert (read(), os.pread(here, 4, 0)) == (0, b'more')\n\
         os.fstat(here)\n\
         assert read() == 4 and page[:4] == b'more'"
    );
    let dir = two.dirs[0].parent().expect("a folder").to_path_buf();
    assert_eq!(python(&program, &dir), "");
    two.end();
}
