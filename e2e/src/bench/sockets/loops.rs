//! The same exchange of requests and answers in an epoll loop and in an io_uring loop.

#![allow(unsafe_code)]

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;

use anyhow::{Context, ensure};
use io_uring::{IoUring, opcode, squeue, types};
use rustix::event::epoll;

use super::{ANSWER_BYTES, Traffic};

/// `IORING_RECVSEND_POLL_FIRST`: waits for data before the first attempt to receive, as an epoll loop does.
const POLL_FIRST: u16 = 1;

/// One end of a connection. It alternates between a request and an answer.
pub struct Side {
    stream: TcpStream,
    is_client: bool,
    buffer: Vec<u8>,
    /// Messages that are not complete yet, and the bytes of the current one that are done.
    left: usize,
    done: usize,
}

impl Side {
    pub(super) fn new(stream: TcpStream, traffic: Traffic, is_client: bool) -> io::Result<Side> {
        stream.set_nodelay(true)?;
        let (buffer, left) = (vec![1; traffic.request_bytes], 2 * traffic.calls);
        Ok(Side { stream, is_client, buffer, left, done: 0 })
    }

    fn is_at_request(&self) -> bool {
        self.left.is_multiple_of(2)
    }

    fn sends(&self) -> bool {
        self.is_at_request() == self.is_client
    }

    fn length(&self) -> usize {
        if self.is_at_request() { self.buffer.len() } else { ANSWER_BYTES }
    }

    fn advance(&mut self, bytes: usize) -> anyhow::Result<()> {
        ensure!(bytes > 0, "the peer closed the connection");
        self.done += bytes;
        if self.done == self.length() {
            (self.left, self.done) = (self.left - 1, 0);
        }
        Ok(())
    }

    /// Sends and receives until it has to wait.
    fn proceed(&mut self) -> anyhow::Result<()> {
        while self.left > 0 {
            let (sends, length) = (self.sends(), self.length());
            let rest = &mut self.buffer[self.done..length];
            match if sends { self.stream.write(rest) } else { self.stream.read(rest) } {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                moved => self.advance(moved?)?,
            }
            // The peer's next message will cause an event.
            if sends && !self.sends() {
                break;
            }
        }
        Ok(())
    }

    /// The operation that continues the current message.
    fn entry(&mut self) -> squeue::Entry {
        let (fd, rest) = (types::Fd(self.stream.as_raw_fd()), (self.length() - self.done) as u32);
        let from = self.buffer[self.done..].as_mut_ptr();
        match self.sends() {
            true => opcode::Send::new(fd, from, rest).build(),
            false => {
                opcode::Recv::new(fd, from, rest).ioprio(if self.done == 0 { POLL_FIRST } else { 0 }).build()
            }
        }
    }
}

/// Edge-triggered, as in tokio.
pub fn with_epoll(mut sides: Vec<Side>) -> anyhow::Result<()> {
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    for (side, number) in sides.iter().zip(0..) {
        side.stream.set_nonblocking(true)?;
        let flags = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
        epoll::add(&poller, &side.stream, epoll::EventData::new_u64(number), flags)?;
    }
    let (mut events, mut active) = (Vec::with_capacity(sides.len()), sides.len());
    while active > 0 {
        epoll::wait(&poller, rustix::buffer::spare_capacity(&mut events), None)?;
        for event in events.drain(..) {
            let side = &mut sides[event.data.u64() as usize];
            if side.left > 0 {
                side.proceed()?;
                active -= usize::from(side.left == 0);
            }
        }
    }
    Ok(())
}

/// One system call submits all operations and waits. Completions run on this thread, which is the ring's fastest mode.
pub fn with_io_uring(mut sides: Vec<Side>) -> anyhow::Result<()> {
    let ring = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(256);
    let outcome = exchange(ring.context("set up an io_uring; this needs Linux 6.1")?, &mut sides);
    if outcome.is_err() {
        for side in &sides {
            // The peer's thread must not wait for ever.
            let _ = side.stream.shutdown(std::net::Shutdown::Both);
        }
        // Operations may still be in flight.
        std::mem::forget(sides);
    }
    outcome
}

fn exchange(mut ring: IoUring, sides: &mut [Side]) -> anyhow::Result<()> {
    let (mut ready, mut active): (Vec<usize>, _) = ((0..sides.len()).collect(), sides.len());
    while active > 0 {
        for number in ready.drain(..) {
            let entry = sides[number].entry().user_data(number as u64);
            // SAFETY: a side has one operation in flight, and its buffer is not touched until that completes. After an
            // error, the caller leaks the buffers.
            unsafe { ring.submission().push(&entry) }.context("submit")?;
        }
        ring.submit_and_wait(1)?;
        for completion in ring.completion() {
            let (number, result) = (completion.user_data() as usize, completion.result());
            sides[number]
                .advance(usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))?)?;
            match sides[number].left {
                0 => active -= 1,
                _ => ready.push(number),
            }
        }
    }
    Ok(())
}
