//! Tests the recovery of saved requests, with request slots built byte by byte from docs/FORMATS/requests.md.
//!
//! A socket stands in for the FUSE device, and the test plays the kernel at its other end.

use std::fs::File;
use std::mem::ManuallyDrop;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use fuse::{HeldMount, ResumeError, Session};
use fuse_mount::{MountMethod, MountPoint, NEEDED, NegotiatedInit, NewMount};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socketpair};
use tokio::runtime::Runtime;
use vfs::Op;

use crate::memory::Memory;
use crate::wait_until;

const MAX_WRITE: u32 = 128 << 10;
const PAGE: usize = 64 << 10;
const SLOT: usize = 3 * PAGE;
const MKDIR: u32 = 9;
const READDIRPLUS: u32 = 44;

/// The header of the request memory for a mount whose maximum write size is [`MAX_WRITE`].
fn head() -> Vec<u8> {
    padded([&b"HFREQS\x01\x00"[..], &(SLOT as u64).to_ne_bytes()].concat(), PAGE)
}

/// A slot with a request.
fn slot(request: Vec<u8>) -> Vec<u8> {
    padded(request, SLOT)
}

fn padded(mut bytes: Vec<u8>, len: usize) -> Vec<u8> {
    bytes.resize(len, 0);
    bytes
}

fn request(opcode: u32, unique: u64, body: &[u8]) -> Vec<u8> {
    let mut request = [(40 + body.len()) as u32, opcode].map(u32::to_ne_bytes).concat();
    request.extend([unique, 1].map(u64::to_ne_bytes).concat());
    request.resize(40, 0);
    request.extend(body);
    request
}

fn mkdir(unique: u64, name: &str) -> Vec<u8> {
    request(MKDIR, unique, &[&[0; 8], name.as_bytes(), b"\0"].concat())
}

/// Reads the next reply, and returns its request ID and error.
fn reply(kernel: &OwnedFd) -> (u64, i32) {
    let mut reply = vec![0; 64 << 10];
    let (len, _) = recv(kernel, &mut reply, RecvFlags::empty()).expect("a reply");
    assert!(len >= 16);
    let error = i32::from_ne_bytes(reply[4..8].try_into().expect("four"));
    (u64::from_ne_bytes(reply[8..16].try_into().expect("eight")), error)
}

/// A session that was resumed from prepared request slots.
struct Resumed {
    filesystem: Arc<Memory>,
    memory: File,
    session: Result<Session, ResumeError>,
    _runtime: Runtime,
}

impl Resumed {
    fn new(device: OwnedFd, place: MountPoint, agreed: NegotiatedInit, found: &[u8]) -> Resumed {
        let requests = fuse::request_memory().expect("memory");
        let memory = File::from(requests.try_clone().expect("a copy"));
        memory.write_all_at(found, 0).expect("written");
        let kept = HeldMount {
            device,
            place,
            agreed,
            was_served: true,
            requests: Some(requests),
            sync: Default::default(),
        };
        let (filesystem, runtime) = (Memory::new(), crate::runtime());
        let session = Session::resume(filesystem.clone(), &kept, 1, runtime.handle().clone());
        Resumed { filesystem, memory, session, _runtime: runtime }
    }

    /// Resumes a session over a socket, and returns the kernel's end. That end is never closed: a real kernel never
    /// closes it, and the engine's threads keep reading.
    fn over_socket(found: &[u8]) -> (Resumed, ManuallyDrop<OwnedFd>) {
        let pair = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None);
        let (device, kernel) = pair.expect("a pair");
        let agreed = NegotiatedInit {
            minor: 31,
            max_readahead: 0,
            offered: NEEDED,
            flags: NEEDED,
            max_write: MAX_WRITE,
        };
        let place =
            MountPoint { dir: PathBuf::from("/nowhere"), way: MountMethod::Privileged, dev: (0, 0), id: 0 };
        (Resumed::new(device, place, agreed, found), ManuallyDrop::new(kernel))
    }

    /// The ID of the request in each slot, or 0 for an empty slot.
    fn kept(&self) -> Vec<u64> {
        let len = self.memory.metadata().expect("its length").len() as usize;
        let slots = (PAGE..len).step_by(SLOT).map(|at| {
            let mut request = [0; 16];
            self.memory.read_exact_at(&mut request, at as u64).expect("a slot");
            let is_there = request[..4] != [0; 4];
            u64::from_ne_bytes(request[8..].try_into().expect("eight")) * u64::from(is_there)
        });
        slots.collect()
    }
}

#[test]
fn what_is_left_is_run_once() {
    let left =
        [head(), slot(mkdir(6, "open")), slot(Vec::new()), slot(mkdir(6, "open")), slot(mkdir(8, "other"))];
    let (resumed, kernel) = Resumed::over_socket(&left.concat());
    assert!(resumed.session.is_ok());
    // For each request, the engine first asks whether the kernel still waits for it, and then replies.
    let told = [(); 4].map(|()| reply(&kernel));
    assert_eq!(told, [(7, 0), (6, 0), (9, 0), (8, 0)]);
    let made = resumed.filesystem.asked(|op, ctx| match op {
        Op::Create { name, .. } => Some((name.clone(), ctx.unique, ctx.resent)),
        _ => None,
    });
    assert_eq!(made, [(b"open".to_vec(), 6, true), (b"other".to_vec(), 8, true)]);
    wait_until("no request is left", || resumed.kept() == [0; 4]);
}

#[test]
fn a_request_is_kept_until_it_has_its_reply() {
    let (resumed, kernel) = Resumed::over_socket(&[]);
    assert!(resumed.session.is_ok());
    let mut beginning = vec![0; PAGE];
    resumed.memory.read_exact_at(&mut beginning, 0).expect("a head");
    assert_eq!(beginning, head());
    resumed.filesystem.stall(|op| matches!(op, Op::Create { .. }));
    send(&*kernel, &mkdir(8, "slow"), SendFlags::empty()).expect("sent");
    wait_until("it has moved out of the way", || resumed.kept() == [0, 8]);
    // This request is answered at once, although another is stalled.
    send(&*kernel, &request(READDIRPLUS, 10, &[0; 40]), SendFlags::empty()).expect("sent");
    assert_eq!(reply(&kernel).0, 10);
    wait_until("that is over", || resumed.kept() == [0, 8]);
    resumed.filesystem.gate.add_permits(1);
    assert_eq!(reply(&kernel), (8, 0));
    wait_until("it is gone", || resumed.kept() == [0, 0]);
}

/// Saved requests whose IDs the kernel no longer knows must not be run.
#[test]
fn what_was_answered_is_not_run() {
    if test_support::skip::unless_able_to_mount() {
        return;
    }
    let _alone = crate::ALONE.lock();
    let (_folder, dir) = crate::folder();
    let NewMount { device, place, agreed } = fuse_mount::begin(&dir, "holdfast:kept").expect("a mount");
    let slot_len = (80 + agreed.max_write as usize).next_multiple_of(PAGE);
    let head = padded([&b"HFREQS\x01\x00"[..], &(slot_len as u64).to_ne_bytes()].concat(), PAGE);
    let left = padded(mkdir(1 << 20, "answered"), slot_len);
    let resumed = Resumed::new(device, place.clone(), agreed, &[head, left].concat());
    let listed = resumed.session.is_ok().then(|| std::fs::read_dir(&dir).map(Iterator::count));
    let gone = place.unmount(true);
    assert_eq!(listed.expect("resumed").expect("listed"), 0);
    gone.expect("unmounted");
}

#[test]
fn requests_of_another_version_are_refused() {
    let mut other = head();
    other[6] = 2;
    assert!(matches!(Resumed::over_socket(&other).0.session, Err(ResumeError::Requests(_))));
}
