//! Mounts with token buckets and a leader with a table of shares, in simulated time.

use std::time::Duration;

use super::{Shares, WHOLE_SHARE};
use crate::TokenBucket;

const LIMIT: u64 = 1000;
const STEP_MS: u64 = 10;

/// The load of a mount that always has a request waiting.
const FLOOD: u64 = 1_000_000;

#[derive(Default)]
struct Mount {
    bucket: TokenBucket,
    share: u32,
    /// The requests that have arrived, in thousandths.
    arrived: u64,
    reported_ms: u64,
}

struct World {
    mounts: Vec<Mount>,
    shares: Shares,
    now_ms: u64,
    is_reachable: bool,
}

impl World {
    fn new(count: u32) -> World {
        let mount = |number: u32| {
            let (share, reported_ms) = (WHOLE_SHARE / count, u64::from(number * 1000 / count));
            let mut mount = Mount { share, reported_ms, ..Mount::default() };
            mount.bucket.set_limit(Some(LIMIT));
            mount.bucket.set_share(share);
            mount
        };
        let mounts = (0..count).map(mount).collect();
        World { mounts, shares: Shares::default(), now_ms: 1000, is_reachable: true }
    }

    /// Offers each mount so many requests per second, and returns how many per second it served. Mounts without a load are dead.
    fn run(&mut self, seconds: u64, loads: &[u64]) -> Vec<u64> {
        let mut served = vec![0; loads.len()];
        for _ in 0..seconds * 1000 / STEP_MS {
            self.now_ms += STEP_MS;
            let now = Duration::from_millis(self.now_ms);
            for (number, (mount, load)) in self.mounts.iter_mut().zip(loads).enumerate() {
                let bucket = &mut mount.bucket;
                bucket.advance(now);
                mount.arrived = (mount.arrived + load * STEP_MS).min(load * 1000);
                while mount.arrived >= 1000 && bucket.take(1).is_ok() {
                    (mount.arrived, served[number]) = (mount.arrived - 1000, served[number] + 1);
                }
                match (mount.arrived >= 1000, bucket.waiting()) {
                    (true, 0) => bucket.join(),
                    (false, 1) => bucket.leave(),
                    _ => {}
                }
                let interval = if bucket.waiting() > 0 { 250 } else { 1000 };
                if self.is_reachable && self.now_ms >= mount.reported_ms + interval {
                    mount.share = self.shares.report(now, number as u64, bucket.demand(), mount.share);
                    bucket.set_share(mount.share);
                    mount.reported_ms = self.now_ms;
                }
            }
            let sum: u32 = self.mounts[..loads.len()].iter().map(|mount| mount.share).sum();
            assert!(sum <= WHOLE_SHARE / 100 * 104, "the shares add up to {sum}");
        }
        served.into_iter().map(|served| served / seconds).collect()
    }
}

#[track_caller]
fn assert_near(served: &[u64], expected: &[u64]) {
    let is_near = served.iter().zip(expected).all(|(served, expected)| served.abs_diff(*expected) <= 60);
    assert!(is_near, "{served:?} instead of {expected:?}");
}

#[test]
fn busy_mounts_divide_what_the_others_leave() {
    for (loads, expected) in [
        (&[FLOOD, FLOOD][..], &[500, 500][..]),
        (&[FLOOD, 0], &[1000, 0]),
        (&[FLOOD, 400], &[600, 400]),
        (&[FLOOD, 700], &[500, 500]),
        (&[100, FLOOD, FLOOD], &[100, 450, 450]),
        (&[100, 800], &[100, 800]),
    ] {
        let mut world = World::new(loads.len() as u32);
        world.run(10, loads);
        for _ in 0..20 {
            assert_near(&world.run(1, loads), expected);
        }
    }
}

#[test]
fn an_idle_mount_has_its_share_after_a_second_and_a_dead_one_loses_it() {
    let mut world = World::new(2);
    world.run(5, &[FLOOD, 0]);
    world.run(1, &[FLOOD, FLOOD]);
    assert_near(&world.run(1, &[FLOOD, FLOOD]), &[500, 500]);
    world.run(4, &[FLOOD]);
    assert_near(&world.run(1, &[FLOOD]), &[1000]);
}

#[test]
fn shares_stay_through_an_outage_and_a_new_leader() {
    let mut world = World::new(2);
    world.run(5, &[FLOOD, FLOOD]);
    for is_new in [false, true] {
        world.is_reachable = false;
        world.run(5, &[FLOOD, FLOOD]);
        world.is_reachable = true;
        if is_new {
            world.shares = Shares::default();
        }
        assert_near(&world.run(1, &[FLOOD, FLOOD]), &[500, 500]);
    }
}

#[test]
fn many_mounts_hold_the_limit_together() {
    let (mut world, mut loads) = (World::new(100), [0; 100]);
    for busy in [1, 100, 30] {
        loads.iter_mut().enumerate().for_each(|(number, load)| *load = if number < busy { FLOOD } else { 0 });
        world.run(5, &loads);
        assert_near(&[world.run(5, &loads).iter().sum()], &[LIMIT]);
    }
}
