//! The scoreboard's decisions, on a timeline that the tests set.

use std::time::Duration;

use store::DiskId;

use super::scoreboard::Scoreboard;
use super::{Access, Locality, Peers, Purpose, Request};

const DISKS: [DiskId; 3] = [DiskId([0; 16]), DiskId([1; 16]), DiskId([2; 16])];
const COPIES: Peers<'static> = Peers { disks: &DISKS, needed: 1 };

const SMALL: Request = Request { bytes: 4096, ranges: 1, access: Access::Random };
const LARGE: Request = Request { bytes: 1 << 20, ranges: 1, access: Access::Stream };

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A scoreboard with one disk of each locality, the nearest first.
struct Timeline {
    board: Scoreboard,
    now: Duration,
}

impl Timeline {
    fn new() -> Timeline {
        let mut board = Scoreboard::default();
        board.set_localities(
            &DISKS.into_iter().zip([Locality::Node, Locality::Zone, Locality::Remote]).collect(),
        );
        Timeline { board, now: ms(1) }
    }

    /// Sends `count` calls at once, which are all answered after `latency`, the last one first.
    fn burst(&mut self, disk: usize, request: Request, count: usize, latency: Duration) {
        let tickets: Vec<_> =
            (0..count).map(|_| self.board.begin(DISKS[disk], request, Purpose::Read, self.now)).collect();
        self.now += latency;
        tickets.into_iter().rev().for_each(|ticket| self.board.end(ticket, true, self.now));
    }

    /// Makes `count` calls, one after the other.
    fn serve(&mut self, disk: usize, request: Request, count: usize, latency: Duration) {
        (0..count).for_each(|_| self.burst(disk, request, 1, latency));
    }

    fn best(&self, request: Request) -> usize {
        let ranks = self.board.ranks(COPIES, request, self.now);
        (0..DISKS.len()).min_by_key(|at| ranks[*at]).expect("there are disks")
    }

    fn probe(&mut self) -> Option<DiskId> {
        self.board.probe(COPIES, SMALL, self.now)
    }
}

#[test]
fn reads_prefer_the_node_then_the_zone_then_the_shortest_queue() {
    let mut line = Timeline::new();
    for disk in [0, 0, 1] {
        line.board.begin(DISKS[disk], SMALL, Purpose::Read, line.now);
    }
    let [node, zone, remote] = [Locality::Node, Locality::Zone, Locality::Remote];
    for (localities, best) in [([node, zone, remote], 0), ([remote, zone, remote], 1), ([remote; 3], 2)] {
        line.board.set_localities(&DISKS.into_iter().zip(localities).collect());
        assert_eq!(line.best(SMALL), best, "{localities:?}");
    }
}

#[test]
fn a_slow_disk_is_passed_over_until_a_probe_is_fast() {
    let mut line = Timeline::new();
    line.serve(1, SMALL, 1, ms(1));
    line.serve(2, SMALL, 1, ms(1));
    line.serve(0, SMALL, 2, ms(200));
    assert_eq!((line.best(SMALL), line.probe()), (0, None));
    line.serve(0, SMALL, 1, ms(200));
    assert_eq!((line.best(SMALL), line.probe()), (1, None));
    assert_eq!(line.best(LARGE), 0, "nothing is known about large reads");
    line.now += ms(1_000);
    assert_eq!([line.probe(), line.probe()], [Some(DISKS[0]), None], "one probe a second");
    line.serve(0, SMALL, 1, ms(1));
    assert_eq!(line.best(SMALL), 0);
}

#[test]
fn a_verdict_expires_without_probes() {
    let mut line = Timeline::new();
    line.serve(0, SMALL, 3, ms(200));
    line.serve(1, SMALL, 29, ms(1));
    assert_eq!(line.best(SMALL), 1);
    line.now += ms(30_000);
    line.serve(1, SMALL, 1, ms(1));
    assert_eq!(line.best(SMALL), 0);
}

#[test]
fn a_near_disk_that_was_always_slow_is_compared_with_the_others() {
    let mut line = Timeline::new();
    line.serve(0, SMALL, 3, ms(200));
    assert_eq!((line.best(SMALL), line.probe()), (0, Some(DISKS[1])));
    line.serve(1, SMALL, 1, ms(100));
    assert_eq!((line.best(SMALL), line.probe()), (0, Some(DISKS[2])), "twice as fast is not enough");
    line.serve(2, SMALL, 1, ms(1));
    assert!(line.board.ranks(COPIES, SMALL, line.now)[0].is_slow);
}

#[test]
fn a_pause_a_deep_queue_and_a_large_read_do_not_make_a_disk_slow() {
    let mut line = Timeline::new();
    line.serve(1, SMALL, 5, Duration::from_micros(100));
    line.serve(1, LARGE, 5, ms(5));
    line.serve(0, SMALL, 5, ms(2));
    assert_eq!(line.best(SMALL), 0, "it is within the patience");
    line.burst(0, SMALL, 32, ms(500));
    assert_eq!(line.best(SMALL), 0, "one pause is one sample");
    line.serve(0, LARGE, 5, ms(130));
    assert_eq!(line.best(LARGE), 0, "a large read may take long");
    (0..5).for_each(|_| line.burst(0, LARGE, 64, ms(640)));
    assert_eq!(line.best(LARGE), 0, "the other disk would take half as long with this queue");
    line.serve(0, LARGE, 3, ms(640));
    assert_eq!(line.best(LARGE), 1, "without a queue it is slow");
}

#[test]
fn a_stalled_disk_is_passed_over_unless_all_are_stalled() {
    let mut line = Timeline::new();
    line.serve(1, SMALL, 1, ms(1));
    line.serve(1, LARGE, 1, ms(1));
    let stuck = line.board.begin(DISKS[0], SMALL, Purpose::Read, line.now);
    let other = line.board.begin(DISKS[1], SMALL, Purpose::Read, line.now);
    line.now += ms(10);
    assert_eq!(line.best(SMALL), 0);
    line.board.end(other, false, line.now);
    assert_eq!((line.best(SMALL), line.best(LARGE)), (1, 0), "read-ahead is more patient");
    line.board.end(stuck, true, line.now);
    assert_eq!(line.best(SMALL), 0);
}

#[test]
fn a_shard_is_slow_only_if_enough_others_are_faster() {
    let mut line = Timeline::new();
    for (disk, latency) in [(0, 1), (1, 20), (2, 20)] {
        line.serve(disk, SMALL, 3, ms(latency));
    }
    let is_slow =
        |line: &Timeline| line.board.ranks(Peers { needed: 2, ..COPIES }, SMALL, line.now)[2].is_slow;
    assert!(!is_slow(&line));
    line.serve(1, SMALL, 3, ms(1));
    assert!(is_slow(&line));
}

#[test]
fn the_hedge_delay_follows_the_best_copy_the_queue_and_the_size() {
    let mut line = Timeline::new();
    let delay = |line: &Timeline, request| line.board.hedge_delay(COPIES, DISKS[0], request, line.now);
    assert_eq!((delay(&line, SMALL), delay(&line, LARGE)), (ms(100), ms(140)));
    line.serve(0, SMALL, 5, ms(50));
    line.serve(1, SMALL, 4, ms(3));
    line.serve(1, SMALL, 1, ms(900));
    assert_eq!(delay(&line, SMALL), ms(12));
    for _ in 0..2 {
        line.board.begin(DISKS[0], SMALL, Purpose::Read, line.now);
    }
    assert_eq!(delay(&line, SMALL), ms(24));
    line.serve(2, SMALL, 1, Duration::from_micros(10));
    assert_eq!(delay(&line, SMALL).as_millis(), 2);
}

#[test]
fn hedges_are_limited_in_calls_and_in_bytes() {
    for (request, burst) in [(SMALL, 64), (LARGE, 1)] {
        let mut line = Timeline::new();
        let hedges =
            |line: &mut Timeline| (0..).take_while(|_| line.board.try_hedge(1, request.bytes)).count();
        assert_eq!(hedges(&mut line), burst);
        line.serve(0, request, 60, ms(1));
        line.board.begin(DISKS[1], Request { bytes: 1 << 30, ..request }, Purpose::Hedge, line.now);
        assert_eq!(hedges(&mut line), 3);
        line.serve(0, request, 10_000, ms(1));
        assert_eq!(hedges(&mut line), burst.max(4));
    }
}
