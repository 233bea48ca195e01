//! Tests the arena against a model, and with a simulated engine crash at every memory write.

mod accept;
mod fixture;
mod journal;
mod model;
mod recovery;
mod reuse;
mod shared;

use std::cell::RefCell;
use std::os::fd::{AsFd, OwnedFd};

use types::{Epoch, Grant, Ino, Nanos, SessionId, VolumeId};

use crate::{Arena, Options, Owner, Write};

const OWNER: Owner = Owner { volume: VolumeId(3), session: SessionId(9), epoch: Epoch(2) };
const SMALL: Options = Options { capacity: 256 << 10, chunk_bytes: 16 << 10 };

/// The most memory that the open chunk of a small test arena can keep.
const OPEN_MAX: u64 = SMALL.chunk_bytes as u64 + 4096;

thread_local! {
    /// This thread's writes to arena memory since they were last collected, in order.
    static STORES: RefCell<Vec<(u64, Vec<u8>)>> = const { RefCell::new(Vec::new()) };
}

/// Logs a write to arena memory by this thread, with its offset and bytes.
pub(crate) fn stored(at: u64, parts: &[&[u8]]) {
    STORES.with_borrow_mut(|stores| stores.push((at, parts.concat())));
}

/// Returns and clears this thread's log of memory writes. A kill can leave any prefix of them, including a
/// prefix of the last write's pages.
fn stores() -> Vec<(u64, Vec<u8>)> {
    STORES.take()
}

/// Splits a memory write at page boundaries into the pieces that are written atomically.
fn pages((at, bytes): &(u64, Vec<u8>)) -> Vec<(u64, &[u8])> {
    let (mut at, mut rest, mut pieces) = (*at, bytes.as_slice(), Vec::new());
    while !rest.is_empty() {
        let (piece, behind) = rest.split_at(rest.len().min((4096 - at % 4096) as usize));
        pieces.push((at, piece));
        (at, rest) = (at + piece.len() as u64, behind);
    }
    pieces
}

fn small() -> Arena {
    Arena::create(OWNER, SMALL).expect("a small arena")
}

fn write(ino: u64, offset: u64, unique: u64, data: &[u8]) -> Write<'_> {
    Write {
        ino: Ino(ino),
        grant: Grant(5),
        offset,
        unique,
        time: Nanos(unique as i64),
        kill_priv: false,
        data,
    }
}

fn fd_of(arena: &Arena) -> OwnedFd {
    arena.as_fd().try_clone_to_owned().expect("another descriptor")
}

/// Copies the arena into a new memfd, to capture what a new engine would find if this one died now.
fn frozen(arena: &Arena) -> OwnedFd {
    copy_of(&fd_of(arena))
}

fn copy_of(from: &OwnedFd) -> OwnedFd {
    let len = rustix::fs::fstat(from).expect("fstat").st_size as u64;
    let to = rustix::fs::memfd_create("frozen", rustix::fs::MemfdFlags::CLOEXEC).expect("memfd");
    rustix::fs::ftruncate(&to, len).expect("ftruncate");
    let mut at = 0;
    // Copy only the ranges that hold data, because the memfd is sparse.
    while let Ok(data) = rustix::fs::seek(from, rustix::fs::SeekFrom::Data(at)) {
        let end = rustix::fs::seek(from, rustix::fs::SeekFrom::Hole(data)).expect("a hole behind data");
        let mut bytes = vec![0; (end - data) as usize];
        assert_eq!(rustix::io::pread(from, &mut bytes, data).expect("pread"), bytes.len());
        assert_eq!(rustix::io::pwrite(&to, &bytes, data).expect("pwrite"), bytes.len());
        at = end;
    }
    to
}

fn poke(fd: &OwnedFd, at: u64, bytes: &[u8]) {
    assert_eq!(rustix::io::pwrite(fd, bytes, at).expect("pwrite"), bytes.len());
}

fn peek(fd: &OwnedFd, at: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    assert_eq!(rustix::io::pread(fd, &mut bytes, at).expect("pread"), len);
    bytes
}
