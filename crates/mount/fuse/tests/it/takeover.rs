//! Tests that applications notice nothing when the processes that serve a mount are killed.
//!
//! The test process keeps the device open and never touches the mount, because a process that uses the mount must not
//! spawn others while no engine serves. So the test binary runs itself as the server and as the application.

use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use fuse::{HeldMount, ResumeError, Session};
use fuse_mount::{MountPoint, NegotiatedInit, NewMount};
use rustix::process::{Signal, set_parent_process_death_signal};
use types::{Errno, Ino};
use vfs::{Ctx, Filesystem, Op, OpFuture, Outcome};

use crate::memory::{Memory, NO_ROOM};
use crate::{ALONE, folder, wait_until};

const KILLS: usize = 40;

/// The environment variables that give a helper process its role and its test directory.
const PART: &str = "FUSE_TEST_PART";
const FOLDER: &str = "FUSE_TEST_FOLDER";

/// Bytes of each of the files.
const SIZE: usize = 2 << 20;
const FILES: usize = 3;

/// State that outlives the servers: the file data, the ID of every request received, and the number of resent
/// requests.
struct Durable {
    file: File,
    names: Arc<Memory>,
}

const SEEN: u64 = (FILES * SIZE) as u64;
const SEEN_MAX: u64 = 1 << 16;
const AGAIN: u64 = SEEN + SEEN_MAX * 8;

impl Durable {
    fn open(folder: &Path) -> Arc<Durable> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(folder.join("tree"));
        let file = file.expect("the servers' memory");
        let names = Memory::new();
        for at in 0..FILES {
            names.tree().put(format!("f{at}").as_bytes(), &[]);
            let ino = Ino(at as u64 + 2);
            names.tree().node(ino).attr.size = SIZE as u64;
        }
        Arc::new(Durable { file, names })
    }

    fn word(&self, at: u64) -> u64 {
        let mut word = [0; 8];
        // A read past the end of the file leaves the word zero.
        let _ = self.file.read_at(&mut word, at).expect("the servers' memory");
        u64::from_ne_bytes(word)
    }

    fn note(&self, unique: u64) {
        let at = SEEN + unique / 2 % SEEN_MAX * 8;
        if self.word(at) == unique {
            let again = self.word(AGAIN) + 1;
            self.file.write_all_at(&again.to_ne_bytes(), AGAIN).expect("written");
        }
        self.file.write_all_at(&unique.to_ne_bytes(), at).expect("written");
    }
}

impl Filesystem for Durable {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        self.note(ctx.unique);
        let place = |ino: Ino, offset: u64| (ino.0 - 2) * SIZE as u64 + offset;
        match op {
            Op::Read { ino, offset, len, .. } => Box::pin(async move {
                // Delay the reply, so that a request is likely to be in flight when the server is killed.
                tokio::time::sleep(Duration::from_micros(ctx.unique % 7 * 300)).await;
                let mut bytes = vec![0; (len as usize).min(SIZE.saturating_sub(offset as usize))];
                let _ = self.file.read_at(&mut bytes, place(ino, offset)).expect("read");
                Ok(Outcome::Bytes(bytes))
            }),
            Op::Write { data, .. } if data == NO_ROOM => Box::pin(async { Err(Errno::ENOSPC) }),
            Op::Write { ino, offset, data, .. } => Box::pin(async move {
                self.file.write_all_at(&data, place(ino, offset)).expect("written");
                tokio::time::sleep(Duration::from_micros(ctx.unique % 5 * 300)).await;
                Ok(Outcome::Written(data.len() as u32))
            }),
            other => self.names.clone().handle(other, ctx),
        }
    }
}

/// Writes the mount's identity and negotiated parameters to a text file for the server process.
fn write_kept(folder: &Path, place: &MountPoint, agreed: &NegotiatedInit) {
    let NegotiatedInit { minor, max_readahead, offered, flags, max_write } = agreed;
    let text = format!("{minor} {max_readahead} {offered} {flags} {max_write} {} {}", place.dev.1, place.id);
    fs::write(folder.join("kept"), text).expect("written");
}

fn read_kept(folder: &Path, device: OwnedFd) -> HeldMount {
    let text = fs::read_to_string(folder.join("kept")).expect("what is kept");
    let n: Vec<u64> = text.split(' ').map(|word| word.parse().expect("a number")).collect();
    let agreed = NegotiatedInit {
        minor: n[0] as u32,
        max_readahead: n[1] as u32,
        offered: n[2],
        flags: n[3],
        max_write: n[4] as u32,
    };
    let place = MountPoint {
        dir: folder.join("mount"),
        way: fuse_mount::MountMethod::Privileged,
        dev: (0, n[5] as u32),
        id: n[6],
    };
    let requests = OpenOptions::new().read(true).write(true).open(folder.join("requests")).ok();
    HeldMount {
        device,
        place,
        agreed,
        was_served: true,
        requests: requests.map(OwnedFd::from),
        sync: Default::default(),
    }
}

fn start(part: &str, folder: &Path, input: Stdio) -> Child {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["takeover::part", "--exact", "--nocapture"]).env(PART, part).env(FOLDER, folder);
    command.stdin(input).stdout(Stdio::null()).spawn().expect("a process")
}

/// The entry point of the helper processes. It does nothing when run as an ordinary test.
#[test]
fn part() {
    let (Ok(part), Ok(folder)) = (std::env::var(PART), std::env::var(FOLDER)) else { return };
    set_parent_process_death_signal(Some(Signal::KILL)).expect("ends with its parent");
    let folder = PathBuf::from(folder);
    match part.as_str() {
        "server" => serve(&folder, Durable::open(&folder)),
        "stuck" => serve(&folder, Arc::new(Stuck(Durable::open(&folder)))),
        "mkdir" => drop(fs::create_dir(folder.join("mount/new")).expect_err("never answered")),
        "refused" => be_refused(&folder),
        other => apply(&folder, other.parse().expect("which application")),
    }
}

fn serve(folder: &Path, filesystem: Arc<dyn Filesystem>) {
    let device = std::io::stdin().as_fd().try_clone_to_owned().expect("the device");
    let kept = read_kept(folder, device);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build();
    let runtime = runtime.expect("a runtime");
    let session = Session::resume(filesystem, &kept, 2, runtime.handle().clone());
    let session = session.expect("taken over");
    runtime.block_on(session.ended());
}

/// Writes one of the files and reads it back until asked to stop. Any error makes the process fail.
fn apply(folder: &Path, which: usize) {
    let path = folder.join("mount").join(format!("f{which}"));
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    if which > 0 {
        options.custom_flags(libc::O_DIRECT);
    }
    let file = options.open(&path).expect("opened");
    let mut rounds = 0_u64;
    while !folder.join("stop").exists() {
        let length = 4096 * (1 + (rounds as usize * 37 + which) % 256);
        let offset = 4096 * (rounds * 13 % ((SIZE - length) as u64 / 4096 + 1));
        let byte = (rounds % 251) as u8;
        file.write_all_at(&Aligned::of(length, byte).bytes()[..length], offset).expect("written");
        let mut read = Aligned::of(length, !byte);
        file.read_exact_at(&mut read.bytes_mut()[..length], offset).expect("read");
        assert!(
            read.bytes()[..length].iter().all(|b| *b == byte),
            "round {rounds}: other bytes than written"
        );
        assert_eq!(fs::metadata(&path).expect("looked up").len(), SIZE as u64);
        rounds += 1;
        fs::write(folder.join(format!("rounds{which}")), rounds.to_string()).expect("noted");
    }
}

/// Writes to parts of uncached pages, which the kernel keeps locked during the write. Every write is refused.
fn be_refused(folder: &Path) {
    let file = OpenOptions::new().write(true).open(folder.join("mount/f0")).expect("opened");
    for round in 0_u64.. {
        file.write_at(&NO_ROOM, round << 20).expect_err("refused");
        fs::write(folder.join("rounds0"), round.to_string()).expect("noted");
    }
}

/// A filesystem that never answers a mkdir(2), and invalidates a name in the directory that the mkdir has locked.
struct Stuck(Arc<Durable>);

impl Filesystem for Stuck {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        let Op::Create { parent, name, .. } = op else { return Arc::clone(&self.0).handle(op, ctx) };
        std::thread::spawn(move || fuse::drop_names(std::io::stdin().as_fd(), &[(parent, name)]));
        Box::pin(std::future::pending())
    }
}

/// A buffer that is aligned for O_DIRECT.
struct Aligned(Vec<u8>, usize);

impl Aligned {
    fn of(length: usize, byte: u8) -> Aligned {
        let bytes = vec![byte; length + 4096];
        let at = bytes.as_ptr().align_offset(4096);
        Aligned(bytes, at)
    }

    fn bytes(&self) -> &[u8] {
        &self.0[self.1..]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.0[self.1..]
    }
}

fn rounds(folder: &Path) -> u64 {
    let of = |which| fs::read_to_string(folder.join(format!("rounds{which}"))).ok()?.parse::<u64>().ok();
    (0..FILES).filter_map(of).sum()
}

/// A guard that unmounts and kills the helper processes, even if the test fails.
struct Running {
    place: MountPoint,
    server: Child,
    applications: Vec<Child>,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Without the abort a process that waits for a reply could not be killed.
        if let Err(error) = self.place.abort().and_then(|()| self.place.detach()) {
            eprintln!("{}: {error}", self.place.dir.display());
        }
        for child in self.applications.iter_mut().chain([&mut self.server]) {
            let _ = child.kill(); // it may be gone
            let _ = child.wait();
        }
    }
}

#[test]
fn no_application_sees_that_the_server_is_killed() {
    kill_servers(false);
}

/// Uses request slots, as on kernels before Linux 6.9.
#[test]
fn no_application_sees_it_where_requests_do_not_come_again() {
    kill_servers(true);
}

/// With `keep`, requests are saved in slots instead of being resent by the kernel.
fn kill_servers(keep: bool) {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let _alone = ALONE.lock();
    let (_folder, folder) = folder();
    fs::create_dir(folder.join("mount")).expect("a mount point");
    let mounted = fuse_mount::begin(&folder.join("mount"), "holdfast:kept").expect("a mount");
    let place = mounted.place.clone();
    write_kept(&folder, &place, &mounted.agreed);
    let requests = fuse::request_memory().expect("memory");
    if keep {
        let path = format!("/proc/{}/fd/{}", std::process::id(), requests.as_raw_fd());
        std::os::unix::fs::symlink(path, folder.join("requests")).expect("a way to it");
    }
    let device = || Stdio::from(mounted.device.try_clone().expect("a descriptor"));
    let server = start("server", &folder, device());
    let mut running = Running { place, server, applications: Vec::new() };
    for which in 0..FILES {
        running.applications.push(start(&which.to_string(), &folder, Stdio::null()));
    }
    let durable = Durable::open(&folder);
    for _ in 0..KILLS {
        let before = rounds(&folder);
        wait_until("an application gets on", || rounds(&folder) > before);
        running.server.kill().expect("killed");
        running.server.wait().expect("dead");
        running.server = start("server", &folder, device());
    }
    fs::write(folder.join("stop"), b"").expect("written");
    for application in &mut running.applications {
        let status = application.wait().expect("ended");
        assert!(status.success(), "an application saw an error: {status}");
    }
    let again = durable.word(AGAIN);
    assert!(again > 0, "no kill met a request");
    eprintln!("requests kept {keep}: {KILLS} kills, {again} requests came again, {} rounds", rounds(&folder));
}

/// Starts a server and an application on a new mount. Also returns a descriptor of the mount's device.
fn start_both(folder: &Path, server: &str, application: &str) -> (Running, OwnedFd) {
    fs::create_dir(folder.join("mount")).expect("a mount point");
    let begun = fuse_mount::begin(&folder.join("mount"), "holdfast:kept").expect("a mount");
    write_kept(folder, &begun.place, &begun.agreed);
    let server = start(server, folder, Stdio::from(begun.device.try_clone().expect("a descriptor")));
    let applications = vec![start(application, folder, Stdio::null())];
    (Running { place: begun.place, server, applications }, begun.device)
}

fn wait_for_end(child: &mut Child) {
    wait_until("a process has ended", || child.try_wait().expect("asked").is_some());
}

#[test]
fn a_server_that_refuses_writes_can_be_killed_though_no_other_follows() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let _alone = ALONE.lock();
    let (_folder, folder) = folder();
    let (mut running, _held) = start_both(&folder, "server", "refused");
    wait_until("writes are refused", || rounds(&folder) > 3);
    running.server.kill().expect("killed");
    wait_for_end(&mut running.server);
}

#[test]
fn a_server_that_is_killed_in_a_notification_ends_and_its_callers_get_errors() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let _alone = ALONE.lock();
    let (_folder, folder) = folder();
    let (mut running, device) = start_both(&folder, "stuck", "mkdir");
    drop(device);
    let waits = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains("(apart) D"))
    };
    let threads = || fs::read_dir(format!("/proc/{}/task", running.server.id())).expect("its threads");
    wait_until("the server waits for the directory", || threads().flatten().any(waits));
    running.server.kill().expect("killed");
    running.applications.iter_mut().chain([&mut running.server]).for_each(wait_for_end);
    assert!(fuse_mount::is_dead(&running.place.dir));
}

#[test]
fn a_mount_is_not_resumed_as_something_else() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let _alone = ALONE.lock();
    let (_folder, dir) = folder();
    let NewMount { device, place, agreed } = fuse_mount::begin(&dir, "holdfast:kept").expect("a mount");
    let runtime = crate::runtime();
    let resume = |agreed| {
        let (device, place) = (device.try_clone().expect("a descriptor"), place.clone());
        let kept =
            HeldMount { device, place, agreed, was_served: true, requests: None, sync: Default::default() };
        Session::resume(Memory::new(), &kept, 2, runtime.handle().clone())
    };
    let other = resume(NegotiatedInit { flags: agreed.flags | 1 << 60, ..agreed });
    let old = resume(NegotiatedInit { offered: 0, ..agreed });
    let right = resume(agreed);
    let listed = right.as_ref().ok().map(|_| fs::read_dir(&dir).map(Iterator::count));
    // Dropping the session neither stops its threads nor unmounts.
    drop(right);
    let again = fs::read_dir(&dir).map(Iterator::count);
    let gone = place.unmount(true);
    let mut end = vec![0; 2 << 20];
    let end = File::from(device).read(&mut end).map_err(|error| error.raw_os_error());
    assert!(matches!(other, Err(ResumeError::Disagrees)));
    assert!(matches!(old, Err(ResumeError::NoResend)));
    assert_eq!(listed.expect("resumed").expect("listed"), 0);
    assert_eq!(again.expect("still served"), 0);
    gone.expect("unmounted");
    assert_eq!(end, Err(Some(libc::ENODEV)), "the device outlives its mount");
}
