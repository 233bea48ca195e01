//! A TCP proxy that delays bytes and limits the rate of each connection. Not every kernel has netem.
//!
//! The proxy shares the processors with what is measured, so it does not copy. splice(2) moves the pages of one socket into a pipe,
//! where they wait until they are due, and from there to the other socket. One thread serves each direction of a connection.

#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::io::{self, ErrorKind, PipeReader, PipeWriter};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{ptr, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The size of a pipe, which is the kernel's default limit. A direction takes further pipes as it needs them.
const PIPE_BYTES: usize = 1 << 20;
const PIPES_MAX: usize = 32;

/// A limited connection takes this many bytes at a time, and may catch up for so long.
const LIMITED_BYTES: usize = 64 << 10;
const BURST: Duration = Duration::from_millis(10);

/// The settings of some proxies. Changes also apply to open connections.
#[derive(Default)]
pub struct Link {
    round_trip_us: AtomicU64,
    /// 0 for no limit.
    bytes_per_second: AtomicU64,
}

impl Link {
    /// Delays each direction by half of this time.
    pub fn set_round_trip(&self, time: Duration) {
        self.round_trip_us.store(time.as_micros() as u64, Relaxed);
    }

    /// Limits each direction of each connection.
    pub fn set_rate(&self, bytes_per_second: Option<u64>) {
        self.bytes_per_second.store(bytes_per_second.unwrap_or(0), Relaxed);
    }
}

/// A running proxy. It accepts connections until it is dropped.
pub struct Proxy {
    /// Where it listens.
    pub address: SocketAddr,
    has_ended: Arc<AtomicBool>,
    /// The listening socket, as the type that has `shutdown`.
    socket: TcpStream,
}

impl Proxy {
    /// Forwards a free port of `target`'s host to `target`. The calling thread must be in that host's network.
    pub fn start(link: &Arc<Link>, target: SocketAddr) -> io::Result<Proxy> {
        let listener = TcpListener::bind((target.ip(), 0))?;
        let socket = OwnedFd::from(listener.try_clone()?).into();
        let proxy = Proxy { address: listener.local_addr()?, has_ended: Arc::default(), socket };
        let (link, has_ended) = (Arc::clone(link), Arc::clone(&proxy.has_ended));
        thread::spawn(move || {
            // The default slack would add 50 µs to each direction. New threads inherit the setting.
            let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
            for near in listener.incoming().take_while(|_| !has_ended.load(Relaxed)) {
                // The target may be down. The client then sees its connection close.
                let _ = near.and_then(|near| connect(near, target, &link));
            }
        });
        Ok(proxy)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.has_ended.store(true, Relaxed);
        // Wakes the thread that accepts.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

fn connect(near: TcpStream, target: SocketAddr, link: &Arc<Link>) -> io::Result<()> {
    let sockets = Arc::new([near, TcpStream::connect(target)?]);
    for socket in sockets.iter() {
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
    }
    for side in 0..2 {
        let (sockets, link) = (Arc::clone(&sockets), Arc::clone(link));
        thread::spawn(move || {
            if forward(&sockets[side], &sockets[1 - side], &link).is_err() {
                sockets.iter().for_each(|socket| _ = socket.shutdown(Shutdown::Both));
            }
        });
    }
    Ok(())
}

/// Serves one direction until its sender closes it.
fn forward(from: &TcpStream, to: &TcpStream, link: &Link) -> io::Result<()> {
    let (mut queue, mut is_open, mut next_take) = (Queue::default(), true, Instant::now());
    loop {
        let is_blocked = queue.send_due(to)?;
        if !is_open && queue.chunks.is_empty() {
            return to.shutdown(Shutdown::Write);
        }
        let now = Instant::now();
        let may_take = is_open && queue.has_room() && next_take <= now;
        let due = queue.chunks.front().filter(|_| !is_blocked).map(|chunk| chunk.due);
        let wake = due.into_iter().chain((next_take > now).then_some(next_take)).min();
        let timeout = wake.and_then(|wake| Timespec::try_from(wake.saturating_duration_since(now)).ok());
        let mut waits = Vec::from_iter(may_take.then(|| PollFd::new(from, PollFlags::IN)));
        waits.extend(is_blocked.then(|| PollFd::new(to, PollFlags::OUT)));
        match poll(&mut waits, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        if !may_take || waits[0].revents().is_empty() {
            continue;
        }
        let (now, rate) = (Instant::now(), link.bytes_per_second.load(Relaxed));
        let due = now + Duration::from_micros(link.round_trip_us.load(Relaxed)) / 2;
        match queue.take(from, if rate == 0 { PIPE_BYTES } else { LIMITED_BYTES }, due)? {
            Some(0) => is_open = false,
            Some(bytes) if rate != 0 => {
                next_take = next_take.max(now - BURST) + Duration::from_secs_f64(bytes as f64 / rate as f64);
            }
            _ => {}
        }
    }
}

/// The bytes that wait in one direction, in a ring of pipes.
#[derive(Default)]
struct Queue {
    pipes: Vec<(PipeReader, PipeWriter)>,
    /// How many pipes have filled up. New bytes go to the next one of the ring.
    filled: usize,
    chunks: VecDeque<Chunk>,
}

struct Chunk {
    due: Instant,
    bytes: usize,
    /// The value of `filled` when it arrived.
    pipe: usize,
}

impl Queue {
    fn has_room(&self) -> bool {
        self.chunks.front().is_none_or(|oldest| self.filled - oldest.pipe < PIPES_MAX)
    }

    /// Takes bytes from a readable socket, and returns their number. `None` if the pipe was full.
    fn take(&mut self, from: &TcpStream, most: usize, due: Instant) -> io::Result<Option<usize>> {
        if self.pipes.len() == self.filled % PIPES_MAX {
            self.pipes.push(large_pipe()?);
        }
        let taken = splice(from, &self.pipes[self.filled % PIPES_MAX].1, most)?;
        match taken {
            None => self.filled += 1,
            Some(0) => {}
            Some(bytes) => self.chunks.push_back(Chunk { due, bytes, pipe: self.filled }),
        }
        Ok(taken)
    }

    /// Sends the chunks that are due. Returns whether the socket is full.
    fn send_due(&mut self, to: &TcpStream) -> io::Result<bool> {
        while let Some(chunk) = self.chunks.front_mut().filter(|chunk| chunk.due <= Instant::now()) {
            let Some(sent) = splice(&self.pipes[chunk.pipe % PIPES_MAX].0, to, chunk.bytes)? else {
                return Ok(true);
            };
            chunk.bytes -= sent;
            if chunk.bytes == 0 {
                self.chunks.pop_front();
            }
        }
        Ok(false)
    }
}

fn large_pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    nix::fcntl::fcntl(&writer, nix::fcntl::FcntlArg::F_SETPIPE_SZ(PIPE_BYTES as i32))?;
    Ok((reader, writer))
}

/// Returns the number of bytes that were moved, or `None` if the call would block.
fn splice(from: &impl AsRawFd, to: &impl AsRawFd, most: usize) -> io::Result<Option<usize>> {
    let (from, to, no_offset) = (from.as_raw_fd(), to.as_raw_fd(), ptr::null_mut());
    // SAFETY: both descriptors are borrowed and therefore open, and the call gets no memory.
    let moved = unsafe { libc::splice(from, no_offset, to, no_offset, most, libc::SPLICE_F_NONBLOCK) };
    match usize::try_from(moved).map_err(|_| io::Error::last_os_error()) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        moved => moved.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::Ipv4Addr;

    use super::*;

    /// Sends bytes through a proxy to a server, which returns them once it has all. Returns how long that took.
    fn echo(link: Link, bytes: usize) -> Duration {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let proxy = Proxy::start(&Arc::new(link), server.local_addr().expect("an address")).expect("a proxy");
        let (sent, began) = (random::content(1, bytes), Instant::now());
        let mut client = TcpStream::connect(proxy.address).expect("connected");
        thread::spawn(move || {
            let (mut peer, mut all) = (server.accept().expect("a client").0, Vec::new());
            peer.read_to_end(&mut all).and_then(|_| peer.write_all(&all)).expect("echoed");
        });
        client.write_all(&sent).and_then(|()| client.shutdown(Shutdown::Write)).expect("sent");
        let mut received = Vec::new();
        client.read_to_end(&mut received).expect("received");
        assert!(received == sent, "the bytes differ");
        began.elapsed()
    }

    #[test]
    fn more_bytes_than_a_pipe_holds_arrive_late_and_in_order() {
        let (link, round_trip) = (Link::default(), Duration::from_millis(400));
        link.set_round_trip(round_trip);
        assert!(echo(link, 16 * PIPE_BYTES) >= round_trip);
    }

    #[test]
    fn each_direction_keeps_its_rate() {
        let link = Link::default();
        link.set_rate(Some(5_000_000));
        assert!(echo(link, 1_000_000) >= Duration::from_millis(340));
    }
}
