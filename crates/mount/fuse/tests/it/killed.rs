//! Tests that a process that is killed while its request waits exits within a second.

use std::fs::{self, File};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use fuse::{HeldMount, Session};
use fuse_mount::{MountMethod, MountPoint};
use namespace::Attr;
use rustix::process::{Pid, Signal, kill_process};
use vfs::{Op, Outcome};

use crate::memory::Memory;
use crate::{ALONE, Fixture, fixture, folder, wait_until};

/// A child process whose request is stalled. It is killed if the test fails.
struct Waiter(Child);

impl Waiter {
    /// Starts the program, and waits until its request is stalled.
    fn start(mount: &Fixture, program: &str, arguments: &[&str]) -> Waiter {
        // Use the total number of stalls and not the current one, because an earlier request may finish meanwhile.
        let before = mount.memory.stalls();
        let mut command = Command::new(program);
        command.args(arguments).current_dir(&mount.dir).stdout(Stdio::null()).stderr(Stdio::piped());
        let waiter = Waiter(command.spawn().expect(program));
        wait_until("its request waits", || mount.memory.stalls() > before);
        waiter
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("it is there");
    }

    /// The state letter of proc_pid_stat(5).
    fn state(&self) -> Option<char> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0.id())).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    }

    fn is_there(&mut self) -> bool {
        self.0.try_wait().expect("waitpid").is_none()
    }

    /// Kills the process, and checks that it exits within a second.
    fn ends_at_once(&mut self, what: &str) {
        let start = Instant::now();
        self.signal(Signal::KILL);
        wait_until(&format!("{what} is gone"), || self.state().is_none_or(|state| state == 'Z'));
        let took = start.elapsed();
        assert!(took <= Duration::from_secs(1), "{what}: took {took:?}");
        let status = self.0.wait().expect("waitpid");
        assert_eq!(status.signal(), Some(libc::SIGKILL), "{what}");
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        // The kill fails if the process has already exited.
        let _ = self.0.kill();
    }
}

fn is_forget(op: &Op, unique: u64) -> bool {
    unique == 0 && matches!(op, Op::UndoLookup { .. })
}

/// A test case: a program, its arguments, the operation to stall, and a check for the operation that undoes a result
/// that the caller never received.
type Case = (&'static str, &'static [&'static str], fn(&Op) -> bool, Option<fn(&Op, u64) -> bool>);

const CASES: [Case; 6] = [
    ("stat", &["f"], |op| matches!(op, Op::Lookup { .. }), Some(is_forget)),
    ("stat", &["-f", "."], |op| matches!(op, Op::StatFs { .. }), None),
    (
        "cat",
        &["f"],
        |op| matches!(op, Op::Open { .. }),
        Some(|op, unique| unique == 0 && matches!(op, Op::Release { .. })),
    ),
    (
        "ls",
        &["."],
        |op| matches!(op, Op::OpenDir { .. }),
        Some(|op, unique| unique == 0 && matches!(op, Op::ReleaseDir { .. })),
    ),
    ("dd", &["if=f", "iflag=direct"], |op| matches!(op, Op::Read { .. }), None),
    ("sync", &["f"], |op| matches!(op, Op::Fsync { .. }), None),
];

#[test]
fn a_throttled_request_is_not_a_stalled_one_and_its_caller_can_be_killed() {
    for (arguments, writes) in [(["if=f", "of=/dev/null"], 0), (["if=/dev/zero", "of=f"], 1)] {
        let Some(mount) = fixture() else { return };
        mount.memory.tree().put(b"f", b"some");
        let (throttle, mut options) = (&mount.memory.throttle, types::VolumeOptions::default());
        options.set("maxIops", "10").expect("a limit");
        throttle.follow(&options);
        // With this share, the debt of one request lasts for a day.
        throttle.set_shares([1; 3].into());
        assert!(vfs::Ticket::of(std::sync::Arc::clone(throttle), &Op::SyncFs).expect("a ticket").try_pay());

        let mut command = Command::new("dd");
        let mut waiter = Waiter(command.args(arguments).current_dir(&mount.dir).spawn().expect("dd"));
        wait_until("its request waits", || throttle.stats().waiting > 0);
        wait_until("nothing counts as stalled", || mount.session.stats().waiting_since().is_none());
        // The caller of a page cache read must have been seen alive.
        std::thread::sleep(Duration::from_millis(if writes == 0 { 500 } else { 0 }));
        waiter.ends_at_once(arguments[0]);
        wait_until("its request has left the queue", || throttle.stats().waiting == 0);
        let ran = mount.memory.asked(|op, _| matches!(op, Op::Read { .. } | Op::Write { .. }).then_some(()));
        assert_eq!(ran.len(), writes, "a read is dropped, and a write is left to the filesystem");
    }
}

#[test]
fn a_killed_process_is_gone_and_what_it_began_is_undone() {
    for (program, arguments, stalled, undone) in CASES {
        let Some(mount) = fixture() else { return };
        mount.memory.tree().put(b"f", b"some");
        mount.memory.stall(stalled);
        let mut waiter = Waiter::start(&mount, program, arguments);
        waiter.ends_at_once(program);
        assert_eq!(mount.memory.waiting(), 1, "{program}: it was answered by itself");
        mount.memory.stall(|_| false);
        mount.memory.gate.add_permits(1);
        wait_until("it has run to its end", || mount.session.stats().running() == 0);
        if let Some(undone) = undone {
            let undone = mount.memory.asked(|op, ctx| undone(op, ctx.unique).then_some(()));
            assert_eq!(undone.len(), 1, "{program} {arguments:?}");
        }
        fs::read(mount.path("f")).expect("all goes on");
    }
}

#[test]
fn a_change_that_has_not_begun_is_left_undone() {
    let write = ["if=/dev/zero", "of=f", "bs=4k", "count=1", "conv=notrunc"];
    let direct = [&write[..], &["oflag=direct"]].concat();
    for (program, arguments) in
        [("dd", &write[..]), ("dd", &direct), ("mkdir", &["d"]), ("truncate", &["-s1", "f"]), ("rm", &["f"])]
    {
        let Some(mount) = fixture() else { return };
        mount.memory.tree().put(b"f", &[1; 4096]);
        mount.memory.stall(|op| op.is_non_idempotent());
        Waiter::start(&mount, program, arguments).ends_at_once(program);
        mount.memory.stall(|_| false);
        mount.memory.gate.add_permits(1);
        wait_until("it has run to its end", || mount.session.stats().running() == 0);
        assert!(fs::read(mount.path("f")).expect("read") == [1; 4096], "{program} {arguments:?}");
        assert!(!mount.path("d").exists());
    }
}

#[test]
fn a_killed_caller_may_get_the_outcome_before_the_end() {
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"f", &[1; 4096]);
    let attr = Attr { size: 10, ..mount.memory.tree().attr_of(b"f") };
    *mount.memory.told.lock() = Some(Ok(Outcome::Attr { attr, ttl: Duration::ZERO }));
    mount.memory.stall(|op| op.is_non_idempotent());
    Waiter::start(&mount, "truncate", &["-s10", "f"]).ends_at_once("truncate");
    assert_eq!(mount.memory.waiting(), 1, "it goes on");
    mount.memory.stall(|_| false);
    mount.memory.gate.add_permits(1);
    wait_until("it has run to its end", || mount.session.stats().running() == 0);
    assert_eq!(fs::read(mount.path("f")).expect("read"), [1; 10]);
}

#[test]
fn a_listing_whose_reply_was_not_taken_keeps_no_reference() {
    let Some(mount) = fixture() else { return };
    for name in ["a", "b", "c"] {
        mount.memory.tree().put(name.as_bytes(), b"");
    }
    mount.memory.stall(|op| matches!(op, Op::ReadDir { plus: true, .. }));
    Waiter::start(&mount, "ls", &["-l", "."]).ends_at_once("ls -l");
    mount.memory.stall(|_| false);
    mount.memory.gate.add_permits(1);
    let forgotten = || mount.memory.asked(|op, ctx| is_forget(op, ctx.unique).then_some(())).len();
    wait_until("each of them is forgotten", || forgotten() == 3);
}

#[test]
fn a_signal_that_does_not_kill_is_not_seen_by_a_program() {
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"f", b"some");
    mount.memory.stall(|op| matches!(op, Op::Lookup { .. } | Op::StatFs { .. }));
    let mut stopped = Waiter::start(&mount, "stat", &["f"]);
    stopped.signal(Signal::STOP);
    // The check that finds this process killed also examines the stopped process.
    Waiter::start(&mount, "stat", &["-f", "."]).ends_at_once("stat -f");
    assert!(stopped.is_there() && mount.memory.waiting() == 2);
    stopped.signal(Signal::CONT);
    mount.memory.gate.add_permits(2);
    let status = stopped.0.wait().expect("waitpid");
    assert!(status.success(), "{status}");
    // A process that first gets a harmless signal must still exit on a later fatal one.
    let mut stopped = Waiter::start(&mount, "stat", &["-f", "."]);
    stopped.signal(Signal::STOP);
    stopped.ends_at_once("after a stop");
}

/// Mounts from a separate PID namespace, so that requests do not identify their caller.
fn from_elsewhere() -> Option<Fixture> {
    if test_support::skip::unless_able_to_mount() {
        return None;
    }
    let alone = ALONE.lock();
    let (folder, dir) = folder();
    let device = OwnedFd::from(File::options().read(true).write(true).open("/dev/fuse").expect("/dev/fuse"));
    let options = "fd=0,rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions";
    let mounter = Command::new("unshare")
        .args(["--pid", "--fork", "mount", "-i", "-t", "fuse.holdfast", "-o", options, "holdfast:elsewhere"])
        .arg(&dir)
        .stdin(Stdio::from(device.try_clone().expect("a descriptor")))
        .status();
    assert!(mounter.expect("unshare").success());
    let row = fuse_mount::rows()
        .expect("the mount table")
        .into_iter()
        .rfind(|row| row.dir == dir)
        .expect("its row");
    let place = MountPoint { dir: dir.clone(), way: MountMethod::Privileged, dev: row.dev, id: row.id };
    let runtime = crate::runtime();
    let memory = Memory::new();
    let begun = fuse_mount::shake_hands(device.as_fd()).map(|agreed| {
        let kept = HeldMount {
            device,
            place: place.clone(),
            agreed,
            was_served: false,
            requests: None,
            sync: Default::default(),
        };
        Session::resume(memory.clone(), &kept, 1, runtime.handle().clone()).map(|session| (session, agreed))
    });
    let Ok(Ok((session, agreed))) = begun else {
        let gone = place.unmount(true);
        panic!("not served: {:?} ({gone:?})", begun.map(|served| served.err()));
    };
    Some(Fixture { memory, session, agreed, dir, runtime, _folder: folder, _alone: alone })
}

#[test]
fn a_killed_process_that_is_not_visible_is_gone_too() {
    let Some(mount) = from_elsewhere() else { return };
    mount.memory.stall(|op| matches!(op, Op::StatFs { .. }));
    Waiter::start(&mount, "stat", &["-f", "."]).ends_at_once("of another namespace");
    mount.memory.gate.add_permits(1);
    wait_until("it has run to its end", || mount.session.stats().running() == 0);
    let pids = mount.memory.asked(|op, ctx| matches!(op, Op::StatFs { .. }).then_some(ctx.pid));
    assert_eq!(pids, [0], "the kernel names the caller: the test tests nothing");
}

#[test]
fn a_change_that_has_begun_is_finished_before_its_caller_is_gone() {
    let Some(mount) = fixture() else { return };
    *mount.memory.told.lock() = None;
    mount.memory.stall(|op| matches!(op, Op::Create { .. } | Op::StatFs { .. }));
    let mut maker = Waiter::start(&mount, "mkdir", &["d"]);
    maker.signal(Signal::KILL);
    Waiter::start(&mount, "stat", &["-f", "."]).ends_at_once("stat -f");
    assert!(maker.is_there(), "its change has no answer yet");
    mount.memory.gate.add_permits(2);
    assert_eq!(maker.0.wait().expect("waitpid").signal(), Some(libc::SIGKILL));
    assert!(fs::metadata(mount.path("d")).expect("it was made").is_dir());
}

#[test]
fn where_sync_does_not_arrive_changes_wait_for_durability_and_their_callers_can_be_killed() {
    let at_close = |kept: &mut HeldMount| kept.sync = fuse::SyncPath::AtClose;
    let Some((mount, _)) = crate::scaling::mount(1.into(), |memory| memory, at_close) else { return };
    let persists = || mount.memory.asked(|op, _| matches!(op, Op::Persist { .. }).then_some(())).len();
    fs::write(mount.path("f"), b"some").expect("written");
    assert_eq!(fs::read(mount.path("f")).expect("read"), b"some");
    assert_eq!(persists(), 1, "only the close of the written file waits");
    // A real filesystem has no early answer for a change that has ended.
    *mount.memory.told.lock() = None;
    mount.memory.stall(|op| matches!(op, Op::Persist { .. }));
    for (program, arguments) in [("cp", &["f", "g"][..]), ("mkdir", &["d"])] {
        let mut waiter = Waiter::start(&mount, program, arguments);
        assert!(waiter.is_there(), "{program}");
        waiter.ends_at_once(program);
    }
    assert!(mount.path("d").is_dir(), "the change has happened");
}
