//! One volume with two mounts, as the kernel's callers see it.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Mount, MountOptions};
use clock::SystemClock;
use extents::FixedPlacement;
use meta_client::MetaService;
use namespace::{Answer, Query};
use types::{Consistency, Ino};

use super::{World, pattern};

/// Two mounts of one volume, in the directory of a `World` that has no mount of its own.
pub(crate) struct Two {
    world: World,
    pub(crate) dirs: [PathBuf; 2],
    mounts: Vec<Mount>,
}

impl Two {
    pub(crate) fn new() -> Option<Two> {
        Two::in_mode(None)
    }

    /// The service grants no leases, so of all modes only `close-to-open` lets the kernel cache anything.
    pub(crate) fn in_mode(consistency: Option<Consistency>) -> Option<Two> {
        let mut world = World::new()?;
        world.starts += 1;
        world.meta.register(1, world.starts);
        let dirs = ["a", "b"].map(|name| world.dir.join(name));
        let mounts = dirs.iter().map(|dir| mount_as(&world, dir, consistency)).collect();
        Some(Two { world, dirs, mounts })
    }

    /// Whether an inode still exists, because it is not reclaimed yet or is kept for a session.
    fn is_there(&self, ino: Ino) -> bool {
        let ask = |query| self.world.runtime.block_on(self.world.meta.read(query)).expect("an answer");
        let Answer::Volume(volume) = ask(Query::VolumeByName { name: b"main".to_vec() }) else {
            panic!("no volume")
        };
        matches!(ask(Query::GetAttr { volume: volume.id, ino }), Answer::Attr(_))
    }

    pub(crate) fn end(&mut self) {
        for mount in self.mounts.drain(..) {
            self.world.stop(mount);
        }
        assert_eq!(self.world.sessions(), 0);
    }
}

impl Drop for Two {
    /// Removes the mounts if a failed test has left them behind.
    fn drop(&mut self) {
        for dir in &self.dirs {
            let _ = rustix::mount::unmount(dir, rustix::mount::UnmountFlags::DETACH);
        }
    }
}

pub(crate) fn mount(world: &World, dir: &Path) -> Mount {
    mount_as(world, dir, None)
}

fn mount_as(world: &World, dir: &Path, consistency: Option<Consistency>) -> Mount {
    fs::create_dir(dir).expect("a mount point");
    let features = fuse_mount::Features { is_shared: true, passthrough: false };
    let options = MountOptions {
        file_cache: None,
        lease_term: None,
        kept: fuse_mount::begin_as(dir, "holdfast:main", features).expect("a mount").into(),
        threads: 2,
        session: client::SessionOptions {
            keys: None,
            volume: "main".to_string(),
            arena_bytes: 64 << 20,
            memory: Arc::default(),
            service: world.meta.clone(),
            placement: FixedPlacement::of(world.groups.clone()),
            read_cache: None,
            reservations: Arc::default(),
            node: 1,
            incarnation: world.starts,
            patience: Duration::ZERO,
            clock: Arc::new(SystemClock::new()),
            consistency,
        },
        open_files: Some(tempfile::tempfile().expect("a table of open files").into()),
    };
    let served = async { client::open(options, |_| Ok(())).await?.serve().await };
    world.runtime.block_on(served).expect("a mount")
}

pub(crate) fn python(line: &str, path: &Path) -> String {
    let output = Command::new("python3").args(["-c", line]).arg(path).output().expect("python3 runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_string()
}

#[test]
fn what_a_call_did_on_one_mount_the_next_call_on_the_other_sees() {
    let Some(mut two) = Two::new() else { return };
    let [a, b] = two.dirs.clone();
    for round in 0..20_usize {
        let (here, there) = if round % 2 == 0 { (&a, &b) } else { (&b, &a) };
        let len = [10, 5_000, 3 << 20][round % 3];
        fs::write(here.join("file"), pattern(len, round as u64)).expect("write");
        assert!(fs::read(there.join("file")).expect("read") == pattern(len, round as u64), "round {round}");
        let file = File::options().write(true).open(there.join("file")).expect("open");
        file.write_all_at(b"over", 3).expect("write");
        let mut seen = [0; 4];
        File::open(here.join("file")).expect("open").read_exact_at(&mut seen, 3).expect("read");
        assert_eq!(&seen, b"over");
        file.set_len(7).expect("truncate");
        assert_eq!(fs::metadata(here.join("file")).expect("stat").len(), 7);
        let (old, new) = (format!("dir-{round}"), format!("moved-{round}"));
        fs::create_dir(here.join(&old)).expect("mkdir");
        fs::rename(there.join(&old), there.join(&new)).expect("rename");
        assert!(!here.join(&old).exists() && here.join(&new).is_dir());
        let names = |dir: &Path| fs::read_dir(dir).expect("readdir").count();
        assert_eq!((names(here), names(there)), (round + 2, round + 2));
    }
    two.end();
}

#[test]
fn appends_through_both_mounts_all_land() {
    let Some(mut two) = Two::new() else { return };
    const EACH: usize = 150;
    std::thread::scope(|scope| {
        for writer in 0..4_usize {
            let path = two.dirs[writer % 2].join("log");
            scope.spawn(move || {
                let mut log = File::options().append(true).create(true).open(path).expect("open");
                for number in 0..EACH {
                    let mut record = format!("{writer} {number} ");
                    record.push_str(&"x".repeat(number * 7 % 500));
                    record.push('\n');
                    log.write_all(record.as_bytes()).expect("append");
                }
            });
        }
    });
    let mut next = [0; 4];
    for line in fs::read_to_string(two.dirs[1].join("log")).expect("read").lines() {
        let mut words = line.split(' ');
        let mut number = || words.next().and_then(|word| word.parse::<usize>().ok()).expect("a number");
        let (writer, number) = (number(), number());
        assert_eq!((number, words.next().map(str::len)), (next[writer], Some(number * 7 % 500)));
        next[writer] += 1;
    }
    assert_eq!(next, [EACH; 4]);
    two.end();
}

#[test]
fn a_file_that_the_other_mount_removes_stays_readable_where_it_is_open() {
    let Some(mut two) = Two::new() else { return };
    let [a, b] = two.dirs.clone();
    fs::write(a.join("file"), pattern(100_000, 1)).expect("write");
    let open = File::open(b.join("file")).expect("open");
    fs::write(a.join("closed"), "of no use").expect("write");
    let closed = Ino(fs::metadata(a.join("closed")).expect("stat").ino());
    // The other kernel keeps a reference to a file that it has looked up, even if the file is not open there.
    fs::write(a.join("seen"), pattern(100_000, 2)).expect("write");
    let seen = Ino(fs::metadata(b.join("seen")).expect("stat").ino());
    for name in ["file", "closed", "seen"] {
        fs::remove_file(a.join(name)).expect("unlink");
    }
    fs::write(a.join("file"), "another one").expect("write");
    // By then both mounts have released the inodes that their kernels have forgotten.
    let began = Instant::now();
    while two.is_there(closed) || two.is_there(seen) {
        assert!(began.elapsed() < Duration::from_secs(20), "it is never given up");
        std::thread::yield_now();
    }
    let mut bytes = vec![0; 100_000];
    open.read_exact_at(&mut bytes, 0).expect("read");
    assert!(bytes == pattern(100_000, 1));
    assert_eq!(fs::read(b.join("file")).expect("read"), b"another one");
    drop(open);
    two.end();
}

#[test]
fn files_can_be_mapped_and_executed() {
    let Some(mut two) = Two::new() else { return };
    let [a, b] = two.dirs.clone();
    fs::write(a.join("file"), pattern(10_000, 1)).expect("write");
    let mapped = "import mmap, sys\n\
        f = open(sys.argv[1], 'r+b')\n\
        for access in (mmap.ACCESS_WRITE, mmap.ACCESS_READ):\n    \
            try: mmap.mmap(f.fileno(), 0, access=access); print('mapped')\n    \
            except OSError as e: print(e.errno)\n\
        print(len(mmap.mmap(f.fileno(), 0, access=mmap.ACCESS_COPY)[:]))";
    assert_eq!(python(mapped, &b.join("file")), "mapped\nmapped\n10000");
    fs::copy("/bin/true", a.join("program")).expect("copy");
    assert!(Command::new(b.join("program")).status().expect("it runs").success());
    two.end();
}

#[test]
fn a_store_to_a_mapping_does_not_undo_a_write_to_its_page() {
    let Some(mut two) = Two::new() else { return };
    let program = r#"
import mmap, os, sys
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 4096)
page, is_done = mmap.mmap(file, 4096), mmap.mmap(-1, 1)
if os.fork() == 0:
    try:
        while not is_done[0]:
            page[3000] = 1
            os.sched_yield()
    finally: os._exit(0)
try:
    while not page[3000]: pass
    for value in range(1, 101):
        os.pwrite(file, bytes([value]), value)
finally:
    is_done[0] = 1
    os.wait()
print([value for value in range(1, 101) if page[value] != value])
"#;
    assert_eq!(python(program, &two.dirs[0].join("file")), "[]", "these writes are lost");
    two.end();
}

/// The prelude of each lock test program: a file's descriptors on both mounts, and helpers to lock it.
const LOCKS: &str = r#"
import errno, fcntl, os, signal, struct, sys
a, b = (os.open(os.path.join(sys.argv[1], mount, "file"), os.O_RDWR | os.O_CREAT) for mount in "ab")
NOW = fcntl.LOCK_EX | fcntl.LOCK_NB
def described(kind):
    # F_OFD_SETLK, and struct flock of fcntl(2)
    return lambda fd, mode: fcntl.fcntl(fd, 37, struct.pack("@hhqqi4x", kind[mode], 0, 0, 0, 0))
ofd = described({NOW: fcntl.F_WRLCK, fcntl.LOCK_UN: fcntl.F_UNLCK})
def is_refused(lock, fd):
    try: lock(fd, NOW)
    except OSError as e:
        assert e.errno in (errno.EAGAIN, errno.EACCES), e
        return True
"#;

fn locks(two: &Two, program: &str) {
    assert_eq!(python(&format!("{LOCKS}{program}"), &two.world.dir), "");
}

#[test]
fn a_lock_excludes_callers_of_the_other_mount_until_it_is_given_up() {
    let Some(mut two) = Two::new() else { return };
    locks(
        &two,
        r#"
for lock in (fcntl.flock, fcntl.lockf, ofd):
    for one, other in ((a, b), (b, a)):
        lock(one, NOW)
        assert is_refused(lock, other)
        lock(one, fcntl.LOCK_UN)
        lock(other, NOW)
        lock(other, fcntl.LOCK_UN)
# Another descriptor is closed, the last one of an open file, and a process ends.
fcntl.lockf(a, NOW)
os.close(os.open(os.path.join(sys.argv[1], "a", "file"), os.O_RDONLY))
fcntl.lockf(b, NOW)
fcntl.lockf(b, fcntl.LOCK_UN)
for lock in (fcntl.flock, ofd):
    own = os.open(os.path.join(sys.argv[1], "a", "file"), os.O_RDWR)
    copy = os.dup(own)
    lock(own, NOW)
    os.close(own)
    assert is_refused(lock, b)
    os.close(copy)
    # RELEASE comes a moment after close(2): it is waited for.
    waits = fcntl.flock if lock == fcntl.flock else lambda fd, _: fcntl.fcntl(fd, 38, struct.pack("@hhqqi4x", 1, 0, 0, 0, 0))
    waits(b, fcntl.LOCK_EX)
    lock(b, fcntl.LOCK_UN)
child = os.fork()
if child == 0:
    fcntl.lockf(a, NOW)
    os.kill(os.getpid(), signal.SIGKILL)
os.waitpid(child, 0)
fcntl.lockf(b, fcntl.LOCK_EX)
"#,
    );
    two.end();
}

#[test]
fn the_owner_of_a_lock_on_the_other_mount_is_told() {
    let Some(mut two) = Two::new() else { return };
    locks(
        &two,
        r#"
fcntl.lockf(a, fcntl.LOCK_SH, 5, 10)
def test(kind):
    asked = struct.pack("@hhqqi4x", kind, 0, 0, 0, 0)
    return struct.unpack("@hhqqi4x", fcntl.fcntl(b, fcntl.F_GETLK, asked))
assert test(fcntl.F_WRLCK) == (fcntl.F_RDLCK, 0, 10, 5, os.getpid()), test(fcntl.F_WRLCK)
assert test(fcntl.F_RDLCK)[0] == fcntl.F_UNLCK
"#,
    );
    two.end();
}

#[test]
fn a_caller_that_waits_for_a_lock_can_be_interrupted() {
    let Some(mut two) = Two::new() else { return };
    locks(
        &two,
        r#"
class Rings(Exception): pass
def ring(*_): raise Rings
signal.signal(signal.SIGALRM, ring)
for lock in (fcntl.flock, fcntl.lockf):
    lock(a, NOW)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        lock(b, fcntl.LOCK_EX)
    except Rings: pass
    else: raise AssertionError("both have it")
    lock(a, fcntl.LOCK_UN)
    lock(a, NOW)
    lock(a, fcntl.LOCK_UN)
    # One that is killed is gone, and has no lock later.
    lock(a, NOW)
    told, tell = os.pipe()
    child = os.fork()
    if child == 0:
        os.write(tell, b"x")
        lock(b, fcntl.LOCK_EX)
        os._exit(1)
    os.read(told, 1)
    os.kill(child, signal.SIGKILL)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
    lock(a, fcntl.LOCK_UN)
    lock(b, NOW)
    lock(b, fcntl.LOCK_UN)
"#,
    );
    two.end();
}

#[test]
fn callers_of_two_mounts_that_would_wait_for_each_other_are_told() {
    let Some(mut two) = Two::new() else { return };
    locks(
        &two,
        r#"
fcntl.lockf(a, fcntl.LOCK_EX, 1, 0)
told, tell = os.pipe()
child = os.fork()
if child == 0:
    fcntl.lockf(b, fcntl.LOCK_EX, 1, 1)
    os.write(tell, b"x")
    try: fcntl.lockf(b, fcntl.LOCK_EX, 1, 0)
    except OSError as e: os._exit(7 if e.errno == errno.EDEADLK else 8)
    os._exit(0)
os.read(told, 1)
# It may not wait yet: then this one does, and the child is told.
try: fcntl.lockf(a, fcntl.LOCK_EX, 1, 1)
except OSError as e:
    assert e.errno == errno.EDEADLK, e
    fcntl.lockf(a, fcntl.LOCK_UN, 1, 0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
else:
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
"#,
    );
    two.end();
}

#[test]
fn a_lock_of_a_directory_is_known_to_its_own_mount_alone() {
    let Some(mut two) = Two::new() else { return };
    locks(
        &two,
        r#"
here, again, there = (os.open(os.path.join(sys.argv[1], mount), os.O_RDONLY) for mount in "aab")
fcntl.flock(here, NOW)
assert is_refused(fcntl.flock, again)
fcntl.flock(there, NOW)
"#,
    );
    two.end();
}

#[test]
fn sendfile_sends_what_another_mount_has_written_after_fstat() {
    let Some(mut two) = Two::new() else { return };
    let [a, b] = two.dirs.clone();
    let writer = File::create(a.join("file")).expect("create");
    let reader = File::open(b.join("file")).expect("open");
    for (round, len) in [3_000, 3_000, 90_000, 90_000].into_iter().enumerate() {
        writer.write_all_at(&pattern(len, round as u64), 0).expect("write");
        assert_eq!(reader.metadata().expect("fstat").len(), len as u64);
        let (sent, mut at) = (File::create(two.world.dir.join("sent")).expect("create"), 0);
        while rustix::fs::sendfile(&sent, &reader, Some(&mut at), 1 << 20).expect("sendfile") > 0 {}
        assert!(
            fs::read(two.world.dir.join("sent")).expect("read") == pattern(len, round as u64),
            "round {round}"
        );
    }
    drop((writer, reader));
    two.end();
}

#[test]
fn some_calls_go_by_the_size_that_the_kernel_knows() {
    let Some(mut two) = Two::new() else { return };
    let [a, b] = two.dirs.clone();
    let append = |byte: u8| {
        let mut file = File::options().append(true).open(a.join("file")).expect("open");
        file.write_all(&[byte; 10_000]).expect("append");
    };
    fs::write(a.join("file"), [1; 10_000]).expect("write");
    let file = File::options().read(true).write(true).open(b.join("file")).expect("open");
    let copy = File::create(b.join("copy")).expect("create");
    append(2);
    let (mut from, mut to) = (0, 0);
    let mut more = || rustix::fs::copy_file_range(&file, Some(&mut from), &copy, Some(&mut to), 1 << 20);
    while more().expect("copy") > 0 {}
    assert_eq!((from, to), (10_000, 10_000));
    let flags = rustix::io::ReadWriteFlags::APPEND;
    let bytes = [std::io::IoSlice::new(&[3; 5])];
    assert_eq!(rustix::io::pwritev2(&file, &bytes, 0, flags).expect("write"), 5);
    let found = fs::read(a.join("file")).expect("read");
    assert_eq!((found.len(), &found[9_999..10_006]), (20_000, &[1, 3, 3, 3, 3, 3, 2][..]));
    // After a stat, both mounts show the right size.
    assert_eq!(file.metadata().expect("fstat").len(), 20_000);
    assert_eq!(rustix::io::pwritev2(&file, &bytes, 0, flags).expect("write"), 5);
    assert_eq!(fs::read(a.join("file")).expect("read").len(), 20_005);
    drop((file, copy));
    two.end();
}
