//! The credit protocol over simulated queue pairs, which delay every step at random.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::rc::Rc;

use random::Random;
use test_support::settings::{histories, vary};

use super::{BUFFERS, CREDITS, Completion, Flow, Queues};

const BUFFER_BYTES: usize = 24;

/// One device's part of a connection.
#[derive(Default)]
struct Device {
    /// The posted receive buffers.
    receives: VecDeque<usize>,
    /// The posted messages that have not arrived.
    in_flight: VecDeque<(usize, Vec<u8>)>,
    /// The send buffers of messages that have arrived, and whose acknowledgments are under way.
    unacknowledged: VecDeque<usize>,
    completions: VecDeque<(Completion, Vec<u8>)>,
    /// The fewest receive buffers that were left after a message.
    fewest_receives: Option<usize>,
}

struct Simulated {
    device: Rc<RefCell<Device>>,
    /// For receiving and for sending. `None` while the device owns the buffer.
    buffers: [Vec<Option<Vec<u8>>>; 2],
}

impl Queues for Simulated {
    fn receive_buffer(&mut self, slot: usize) -> &[u8] {
        self.buffers[0][slot].as_ref().expect("the buffer is posted")
    }

    fn send_buffer(&mut self, slot: usize) -> &mut [u8] {
        self.buffers[1][slot].as_mut().expect("the buffer is posted")
    }

    fn post_receive(&mut self, slot: usize) -> io::Result<()> {
        self.buffers[0][slot].take().expect("the buffer is posted twice");
        self.device.borrow_mut().receives.push_back(slot);
        Ok(())
    }

    fn post_send(&mut self, slot: usize, bytes: usize) -> io::Result<()> {
        let buffer = self.buffers[1][slot].take().expect("the buffer is posted twice");
        self.device.borrow_mut().in_flight.push_back((slot, buffer[..bytes].to_vec()));
        Ok(())
    }

    fn completion(&mut self) -> io::Result<Option<Completion>> {
        let Some((completion, mut content)) = self.device.borrow_mut().completions.pop_front() else {
            return Ok(None);
        };
        content.resize(BUFFER_BYTES, 0xee);
        match completion {
            Completion::Received { slot, .. } => self.buffers[0][slot] = Some(content),
            Completion::Sent { slot } => self.buffers[1][slot] = Some(content),
        }
        Ok(Some(completion))
    }
}

/// An application that sends `content`, with its device.
struct End {
    flow: Flow<Simulated>,
    device: Rc<RefCell<Device>>,
    content: Vec<u8>,
    written: usize,
    read: Vec<u8>,
}

impl End {
    fn new(content: Vec<u8>) -> End {
        let device = Rc::<RefCell<Device>>::default();
        let buffers = [(); 2].map(|()| vec![Some(vec![0; BUFFER_BYTES]); BUFFERS]);
        let flow = Flow::new(Simulated { device: device.clone(), buffers }).unwrap();
        End { flow, device, content, written: 0, read: Vec::new() }
    }

    /// Puts a message into the next receive buffer.
    fn arrive(&self, message: Vec<u8>) {
        let mut device = self.device.borrow_mut();
        let slot = device.receives.pop_front().expect("a message arrived without a receive buffer");
        device.fewest_receives = Some(device.receives.len().min(device.fewest_receives.unwrap_or(BUFFERS)));
        device.completions.push_back((Completion::Received { slot, bytes: message.len() }, message));
    }

    /// Does one of five things, and returns whether that changed anything.
    fn step(&mut self, what: usize, peer: &End, random: &mut Random) -> bool {
        let bytes = random.pick(&[1, 7, BUFFER_BYTES - 4, BUFFER_BYTES, 100, 1_000]);
        match what {
            0 => {
                let rest = &self.content[self.written..];
                let (first, second) = rest[..bytes.min(rest.len())].split_at(bytes.min(rest.len()) / 3);
                let written = self.flow.write(&[first, &[], second].map(IoSlice::new)).unwrap();
                self.written += written;
                written > 0
            }
            1 => {
                let (read, result) = self.flow.read(bytes, |piece| self.read.extend(piece));
                result.unwrap();
                assert!(read <= bytes);
                read > 0
            }
            2 => self.flow.advance().unwrap(),
            3 => {
                let Some((slot, message)) = self.device.borrow_mut().in_flight.pop_front() else {
                    return false;
                };
                self.device.borrow_mut().unacknowledged.push_back(slot);
                peer.arrive(message);
                true
            }
            _ => {
                let mut device = self.device.borrow_mut();
                let Some(slot) = device.unacknowledged.pop_front() else { return false };
                device.completions.push_back((Completion::Sent { slot }, Vec::new()));
                true
            }
        }
    }
}

fn step(ends: &mut [End; 2], action: usize, random: &mut Random) -> bool {
    let [first, second] = ends;
    if action < 5 { first.step(action, second, random) } else { second.step(action - 5, first, random) }
}

/// Runs these actions until none of them changes anything.
fn settle(ends: &mut [End; 2], actions: &[usize], random: &mut Random) {
    while actions.iter().filter(|action| step(ends, **action, random)).count() > 0 {}
}

#[test]
fn every_schedule_delivers_both_streams_and_never_lacks_a_buffer() {
    let mut fewest_receives = BUFFERS;
    for seed in histories(0..300) {
        let mut random = Random::new(seed);
        let mut ends =
            [0, 1].map(|end| End::new(random::content(2 * seed + end, random.pick(&[0, 300, 9_000]))));
        // In each phase some actions stall, like a reader under backpressure or a lost acknowledgment.
        for _ in 0..40 {
            let actions: Vec<usize> = (0..10).filter(|_| random.percent(70)).collect();
            for _ in 0..if actions.is_empty() { 0 } else { random.pick(&[5, 50, 300]) } {
                step(&mut ends, random.pick(&actions), &mut random);
            }
        }
        settle(&mut ends, &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9], &mut random);
        for (end, peer) in [(&ends[0], &ends[1]), (&ends[1], &ends[0])] {
            assert!(end.read == peer.content, "read {} of {} bytes", end.read.len(), peer.content.len());
            assert!(end.flow.is_delivered());
            fewest_receives = fewest_receives.min(end.device.borrow().fewest_receives.unwrap_or(BUFFERS));
        }
    }
    assert_eq!(fewest_receives, 0, "no schedule needed the spare buffers");
}

#[test]
fn a_reader_that_stalls_stops_only_its_own_direction() {
    let mut ends = [1, 2].map(|seed| End::new(random::content(seed, 5_000)));
    settle(&mut ends, &[0, 2, 3, 4, 5, 6, 7, 8, 9], &mut Random::new(vary(1)));
    assert!(ends[1].read == ends[0].content);
    assert!((1..=CREDITS * (BUFFER_BYTES - 4)).contains(&ends[1].written));
}

#[test]
fn a_message_is_the_returned_credits_and_then_the_data() {
    let mut end = End::new(Vec::new());
    end.arrive(b"\0\0\0\0ping".to_vec());
    end.flow.advance().unwrap();
    assert_eq!(end.flow.read(9, |piece| assert_eq!(piece, b"ping")).0, 4);
    end.flow.write(&[IoSlice::new(b"pong")]).unwrap();
    assert_eq!(end.device.borrow().in_flight[0].1, b"\x01\0\0\0pong");
}

#[test]
fn a_peer_that_breaks_the_rules_is_an_error() {
    for (message, times, error) in [
        (&b"\0\0\0"[..], 1, "without a header"),
        (b"\x01\0\0\0", 1, "credits that it did not have"),
        (b"\xff\xff\xff\xffdata", 1, "credits that it did not have"),
        (b"\0\0\0\0data", CREDITS + 1, "without a credit"),
    ] {
        let mut end = End::new(Vec::new());
        (0..times).for_each(|_| end.arrive(message.to_vec()));
        let why = end.flow.advance().unwrap_err().to_string();
        assert!(why.contains(error), "{why}");
    }
}
