//! A byte stream over messages, with credits that guarantee a receive buffer for each message.
//!
//! A message with data costs a credit. The receiver returns it once the data has been read, in the header of its next
//! message. If it has nothing to send, it returns credits in a message without data, which costs none. Such a message
//! returns at least half of all credits, so at most two are in flight, and two more buffers are enough for them.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::Range;

/// The number of receive buffers, and of send buffers.
pub const BUFFERS: usize = 16;

/// The credits with which each end starts.
const CREDITS: usize = BUFFERS - 2;

/// The fewest credits that a message without data returns.
const RETURN_MIN: usize = CREDITS / 2;

/// The header is the number of returned credits, in little-endian order.
const HEADER_BYTES: usize = 4;

/// The queues of a reliable connection. A buffer belongs to the device from when it is posted until its completion.
pub trait Queues {
    fn receive_buffer(&mut self, slot: usize) -> &[u8];
    fn send_buffer(&mut self, slot: usize) -> &mut [u8];
    fn post_receive(&mut self, slot: usize) -> io::Result<()>;
    fn post_send(&mut self, slot: usize, bytes: usize) -> io::Result<()>;
    /// Takes the next completion. Messages are received in the order in which they were sent.
    fn completion(&mut self) -> io::Result<Option<Completion>>;
}

/// A buffer that the device has returned.
#[derive(Clone, Copy, Debug)]
pub enum Completion {
    Sent { slot: usize },
    Received { slot: usize, bytes: usize },
}

/// One end of the stream. No method waits. After an error, only data that has already arrived may be read.
pub struct Flow<Q> {
    queues: Q,
    /// The messages with data that this end may still send.
    credits: usize,
    /// The credits that the peer has not got back yet, although their buffers are posted again.
    owed: usize,
    /// The send buffers that are not posted.
    idle: Vec<usize>,
    /// The receive buffers with unread data, oldest first.
    unread: VecDeque<(usize, Range<usize>)>,
}

impl<Q: Queues> Flow<Q> {
    /// Posts the receive buffers. Call it before the connection is established.
    pub fn new(mut queues: Q) -> io::Result<Flow<Q>> {
        (0..BUFFERS).try_for_each(|slot| queues.post_receive(slot))?;
        Ok(Flow { queues, credits: CREDITS, owed: 0, idle: (0..BUFFERS).collect(), unread: VecDeque::new() })
    }

    pub fn queues(&self) -> &Q {
        &self.queues
    }

    /// Handles all completions, and returns whether there were any.
    pub fn advance(&mut self) -> io::Result<bool> {
        let mut has_advanced = false;
        while let Some(completion) = self.queues.completion()? {
            has_advanced = true;
            match completion {
                Completion::Sent { slot } => self.idle.push(slot),
                Completion::Received { slot, bytes } => self.receive(slot, bytes)?,
            }
        }
        self.return_credits()?;
        Ok(has_advanced)
    }

    fn receive(&mut self, slot: usize, bytes: usize) -> io::Result<()> {
        let invalid = |what| io::Error::new(io::ErrorKind::InvalidData, format!("the peer {what}"));
        let header = self.queues.receive_buffer(slot).get(..bytes).and_then(<[u8]>::first_chunk);
        let returned = u32::from_le_bytes(*header.ok_or_else(|| invalid("sent a message without a header"))?);
        if returned as usize > CREDITS - self.credits {
            return Err(invalid("returned credits that it did not have"));
        }
        self.credits += returned as usize;
        if bytes == HEADER_BYTES {
            return self.queues.post_receive(slot);
        }
        if self.unread.len() + self.owed == CREDITS {
            return Err(invalid("sent data without a credit"));
        }
        self.unread.push_back((slot, HEADER_BYTES..bytes));
        Ok(())
    }

    /// Passes up to `most` bytes that have arrived to `take`, in pieces. Returns their number.
    pub fn read(&mut self, most: usize, mut take: impl FnMut(&[u8])) -> (usize, io::Result<()>) {
        let mut read = 0;
        while let Some((slot, range)) = self.unread.front_mut().filter(|_| read < most) {
            let (slot, bytes) = (*slot, range.len().min(most - read));
            take(&self.queues.receive_buffer(slot)[range.start..][..bytes]);
            range.start += bytes;
            read += bytes;
            if range.start == range.end {
                self.unread.pop_front();
                self.owed += 1;
                if let Err(why) = self.queues.post_receive(slot) {
                    return (read, Err(why));
                }
            }
        }
        (read, self.return_credits())
    }

    /// Sends as much of `parts` as credits and buffers allow. Returns the number of bytes.
    pub fn write(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut parts = parts.iter().map(|part| &**part).filter(|part| !part.is_empty());
        let (mut part, mut written) = (parts.next(), 0);
        while part.is_some() && self.credits > 0 {
            let Some(slot) = self.idle.pop() else { break };
            let buffer = self.queues.send_buffer(slot);
            let mut end = HEADER_BYTES;
            while let Some(rest) = part.filter(|_| end < buffer.len()) {
                let (now, later) = rest.split_at(rest.len().min(buffer.len() - end));
                buffer[end..][..now.len()].copy_from_slice(now);
                end += now.len();
                part = if later.is_empty() { parts.next() } else { Some(later) };
            }
            self.credits -= 1;
            self.send(slot, end)?;
            written += end - HEADER_BYTES;
        }
        Ok(written)
    }

    /// Whether the peer's device has acknowledged everything that was sent.
    pub fn is_delivered(&self) -> bool {
        self.idle.len() == BUFFERS
    }

    fn return_credits(&mut self) -> io::Result<()> {
        if self.owed < RETURN_MIN {
            return Ok(());
        }
        // Without a buffer now, the next completion of a send gets here again.
        self.idle.pop().map_or(Ok(()), |slot| self.send(slot, HEADER_BYTES))
    }

    fn send(&mut self, slot: usize, bytes: usize) -> io::Result<()> {
        let returned = std::mem::take(&mut self.owed) as u32;
        self.queues.send_buffer(slot)[..HEADER_BYTES].copy_from_slice(&returned.to_le_bytes());
        self.queues.post_send(slot, bytes)
    }
}
