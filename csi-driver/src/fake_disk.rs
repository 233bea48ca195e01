//! The FUSE server of the fake engine's block volumes: a root directory and one file, which is kept in memory.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

const ROOT: u64 = 1;
const FILE: u64 = 2;

const LOOKUP: u32 = 1;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const GETXATTR: u32 = 22;
const FALLOCATE: u32 = 43;

/// The size of `struct fuse_in_header`, and also of `struct fuse_write_in`.
const HEADER: usize = 40;

/// The content of a volume, and its faults.
#[derive(Default, Debug)]
pub struct Disk {
    pub bytes: Vec<u8>,
    /// The error of an open for writing.
    pub open_error: Option<Errno>,
    /// Allocations fail.
    pub is_full: bool,
    /// No request is read, as while no engine runs.
    pub is_paused: bool,
}

/// Serves a mount until it ends or this is dropped.
#[derive(Debug)]
pub struct Server {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().map(JoinHandle::join);
    }
}

impl Server {
    pub fn start(device: OwnedFd, disk: Arc<Mutex<Disk>>) -> Server {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut request = vec![0; fuse_mount::TRANSFER_MAX as usize + 4096];
            while !stopped.load(Ordering::Relaxed) {
                let events = if disk.lock().is_paused { PollFlags::empty() } else { PollFlags::IN };
                let within = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };
                if poll(&mut [PollFd::new(&device, events)], Some(&within)) != Ok(1) {
                    continue;
                }
                let Ok(length) = rustix::io::read(&device, &mut request[..]) else { return };
                let (error, body) = match disk.lock().answer(&request[..length]) {
                    Ok(body) => (0, body),
                    Err(errno) => (-errno.raw_os_error(), Vec::new()),
                };
                let length = 16 + body.len() as u32;
                let reply =
                    [&length.to_ne_bytes()[..], &error.to_ne_bytes(), &request[8..16], &body].concat();
                // The kernel rejects the reply to a request that takes none.
                let _ = rustix::io::write(&device, &reply);
            }
        });
        Server { stop, thread: Some(thread) }
    }
}

fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

impl Disk {
    /// The body of the reply; see linux/fuse.h. Nothing may be cached.
    fn answer(&mut self, request: &[u8]) -> Result<Vec<u8>, Errno> {
        let word = |at: usize| u64::from_ne_bytes(request[at..at + 8].try_into().expect("8 bytes"));
        let half = |at: usize| u32::from_ne_bytes(request[at..at + 4].try_into().expect("4 bytes"));
        let range = || word(HEADER + 8) as usize..word(HEADER + 8) as usize + half(HEADER + 16) as usize;
        match half(4) {
            LOOKUP => Ok([words(&[FILE, 0, 0, 0, 0]), self.attributes(FILE)].concat()),
            GETATTR => Ok([words(&[0, 0]), self.attributes(word(16))].concat()),
            OPEN => match self.open_error {
                Some(errno) if half(HEADER) & 3 != 0 => Err(errno),
                _ => Ok(words(&[0, 0])),
            },
            READ => Ok(self.bytes.get(range()).ok_or(Errno::IO)?.to_vec()),
            WRITE => {
                self.bytes.get_mut(range()).ok_or(Errno::IO)?.copy_from_slice(&request[2 * HEADER..]);
                Ok([half(HEADER + 16).to_ne_bytes(), [0; 4]].concat())
            }
            FALLOCATE if self.is_full => Err(Errno::NOSPC),
            FALLOCATE => {
                let end = (word(HEADER + 8) + word(HEADER + 16)) as usize;
                self.bytes.resize(end.max(self.bytes.len()), 0);
                Ok(Vec::new())
            }
            STATFS => Ok([words(&[0; 5]), [4096_u32.to_ne_bytes(); 3].concat(), vec![0; 28]].concat()),
            RELEASE | FSYNC => Ok(Vec::new()),
            // After ENOSYS the kernel would answer the probe for a dead mount by itself.
            GETXATTR => Err(Errno::NODATA),
            _ => Err(Errno::NOSYS),
        }
    }

    /// `struct fuse_attr`.
    fn attributes(&self, node: u64) -> Vec<u8> {
        let mode: u32 = if node == ROOT { 0o40_755 } else { 0o100_600 };
        let mut attributes = words(&[node, self.bytes.len() as u64, 0, 0, 0, 0]);
        attributes.extend([0, 0, 0, mode, 1, 0, 0, 0, 4096, 0].into_iter().flat_map(u32::to_ne_bytes));
        attributes
    }
}
