//! The sizes and the IDs of batches.

use namespace::{Command, Expected, Journaled, Segment};
use request_id::RequestId;
use types::{ExtentId, Ino, Nanos, SessionId, VolumeId};

use super::{Queue, nothing};

#[test]
fn contention_shortens_batches_except_one_that_an_earlier_engine_has_sent() {
    let queue = Queue::new(0);
    for seq in 1..=1000 {
        queue.push(
            seq,
            0,
            Journaled { time: Nanos(1), expected: Expected::Success, command: nothing() },
            None,
        );
    }
    let lengths = [true, true, false].map(|is_contended| {
        queue.set_contended(is_contended);
        let first = queue.acked() + 1;
        let batch = if first == 1 { queue.take_again(1, 100) } else { queue.take(first) };
        queue.ack(batch.last, Vec::new(), None);
        batch.commands.len()
    });
    assert_eq!(lengths, [100, 64, 512]);
}

#[test]
fn commands_with_many_segments_fill_a_batch_sooner() {
    let queue = Queue::new(0);
    let extent = ExtentId { volume: VolumeId(1), session: SessionId(1), counter: 1 };
    let from = vec![Segment { start: 0, len: 1, extent, offset: 0 }; 256];
    let command = Command::Rewrite { ino: Ino(2), from, extents: Vec::new(), to: Vec::new() };
    for seq in 1..=8 {
        let command = command.clone();
        queue.push(seq, 0, Journaled { time: Nanos(1), expected: Expected::Reply, command }, None);
    }
    let lengths = [false, true].map(|is_contended| {
        queue.set_contended(is_contended);
        queue.take(1).commands.len()
    });
    assert_eq!(lengths, [4, 1]);
}

#[test]
fn a_batch_has_the_id_of_the_first_request_that_waits_for_it() {
    let queue = Queue::new(0);
    let ids = [RequestId::generate(), RequestId::generate()];
    for (seq, id) in (1..).zip(ids) {
        queue.push(seq, 0, Journaled { time: Nanos(1), expected: Expected::Reply, command: nothing() }, None);
        id.during(|| queue.want(seq));
    }
    assert_eq!((queue.take(1).request_id, queue.waiting_requests()), (ids[0], ids.to_vec()));
    assert_eq!(queue.take(2).request_id, ids[1]);
    queue.ack(1, Vec::new(), None);
    assert_eq!((queue.take(2).request_id, queue.waiting_requests()), (ids[1], vec![ids[1]]));
}
