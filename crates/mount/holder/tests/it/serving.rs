//! A minimal FUSE server with an empty root directory.

use std::os::fd::{AsFd, OwnedFd};

use rustix::io::Errno;

/// An unusual link count for the root directory, by which tests recognize the mount.
pub const ROOT_LINKS: u64 = 77;

const NOTIFY_INVAL_ENTRY: i32 = 3;
const LOOKUP: u32 = 1;
const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const BATCH_FORGET: u32 = 42;

/// An engine that [stalls](Server::stalls) leaves the LOOKUP of this name unanswered for the next engine.
pub const STALLED: &str = "stalled";

pub struct Server {
    device: OwnedFd,
    buffer: Vec<u8>,
    pub stalls: bool,
}

impl Server {
    pub fn new(device: OwnedFd) -> Server {
        // Fill the buffer so that its pages are present. If a killed process page-faults while reading a request, the
        // request fails.
        Server { device, buffer: vec![1; (1 << 20) + 8192], stalls: false }
    }

    pub fn device(&self) -> &OwnedFd {
        &self.device
    }

    /// Answers a request; `false` when the mount is gone.
    pub fn serve_one(&mut self) -> bool {
        match rustix::io::read(&self.device, &mut self.buffer) {
            Ok(_) => {}
            Err(Errno::NODEV) => return false,
            Err(_) => return true,
        }
        let word = |at: usize| u32::from_ne_bytes(self.buffer[at..at + 4].try_into().expect("four bytes"));
        let unique: [u8; 8] = self.buffer[8..16].try_into().expect("eight bytes");
        match word(4) {
            FORGET | BATCH_FORGET => {}
            LOOKUP if self.stalls && self.buffer[40..].starts_with(STALLED.as_bytes()) => self.stall(),
            LOOKUP => self.reply(unique, libc_enoent(), &[]),
            GETATTR => self.reply(unique, 0, &root()),
            _ => self.reply(unique, libc_enosys(), &[]),
        }
        true
    }

    /// Blocks a thread in the kernel by invalidating the name, which needs the lock that the pending lookup holds.
    fn stall(&self) {
        let device = self.device.try_clone().expect("a descriptor");
        let mut message = (16 + 16 + STALLED.len() as u32 + 1).to_ne_bytes().to_vec();
        message.extend(NOTIFY_INVAL_ENTRY.to_ne_bytes());
        message.extend([0; 8]);
        message.extend(1_u64.to_ne_bytes());
        message.extend((STALLED.len() as u64).to_ne_bytes());
        message.extend(STALLED.as_bytes());
        message.push(0);
        std::thread::spawn(move || {
            fuse_mount::apart(Some(device.as_fd()), || rustix::io::write(&device, &message))
        });
    }

    fn reply(&self, unique: [u8; 8], error: i32, body: &[u8]) {
        let mut reply = ((16 + body.len()) as u32).to_ne_bytes().to_vec();
        reply.extend((-error).to_ne_bytes());
        reply.extend(unique);
        reply.extend(body);
        // The caller may be gone.
        let _ = rustix::io::write(&self.device, &reply);
    }
}

fn libc_enoent() -> i32 {
    Errno::NOENT.raw_os_error()
}

fn libc_enosys() -> i32 {
    Errno::NOSYS.raw_os_error()
}

/// The root's `fuse_attr_out` (linux/fuse.h). Its timeout is zero, so every stat(2) sends a request.
fn root() -> Vec<u8> {
    let mut out = vec![0; 16 + 88];
    out[16..24].copy_from_slice(&1_u64.to_ne_bytes());
    out[16 + 60..16 + 64].copy_from_slice(&0o040_777_u32.to_ne_bytes());
    out[16 + 64..16 + 68].copy_from_slice(&(ROOT_LINKS as u32).to_ne_bytes());
    out
}
