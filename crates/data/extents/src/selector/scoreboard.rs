//! Ranks the disks that can serve a read, and decides on hedges and probes. Sans-IO: the caller passes the time.
//!
//! A read prefers this node, then this zone, then the shortest queue. A disk that is slow ranks behind all others. The hard
//! part is to tell a slow disk from one that is only busy, because the preferred disk is always the busiest:
//!
//! - **Large reads take longer.** Latencies are kept by size class, and [`Request::patience`] grows with the size.
//! - **Deep queues take longer.** Each sample records the depth of the queue that its call joined. Before it is compared, the
//!   latency of another disk is scaled to that depth.
//! - **A busy machine pauses processes.** One pause delays every call in flight, so a call gives a sample only if it began after
//!   the last sample was taken. A disk is slow only if [`STRIKES`] samples in a row were, and one good sample clears it.
//!
//! A disk that stops answering gives no samples. It is slow as soon as it has been stalled for longer than its calls should take.
//! The loser of a hedge stays in its disk's queue until it is answered, so one hedge keeps further reads away meanwhile.
//!
//! A disk that is passed over gives no samples either, so it is probed with duplicate reads. Samples expire, so a verdict
//! ends even if there are too few reads to pay for a probe.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use store::DiskId;

use super::allowance::Allowance;
use super::request::Request;

/// A disk is slow if it takes this many times as long as another one would.
const SLOW_FACTOR: u32 = 3;

/// A read is hedged after this many times the usual latency of the best copy.
const HEDGE_FACTOR: u32 = 4;

/// The delay before hedging a read while no latency is known. It allows for the connection handshake of a
/// first call.
const FIRST_HEDGE_DELAY: Duration = Duration::from_millis(100);

/// The samples that are kept for each size class. Their median is the usual latency.
const SAMPLES: usize = 5;

/// A disk is avoided after this many consecutive slow latency samples.
const STRIKES: usize = 3;

/// The samples of a class are forgotten this long after the last one.
const EXPIRY: Duration = Duration::from_secs(30);

/// Small reads overlap on a disk and on the network, so a deep queue excuses at most this many times the latency.
const SMALL_SCALE_MAX: f64 = 16.0;

/// A slow disk is probed again after this multiple of its last latency, but at least once a second, so that
/// it is soon used again after a brief slowdown.
const PROBE_FACTOR: u32 = 8;
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The location of a disk relative to this process. Nearer locations sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Locality {
    /// On this node.
    #[default]
    Node,
    /// On another node of this zone.
    Zone,
    /// In another zone, or the zones are unknown.
    Remote,
}

/// The working disks of a placement group that can serve a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peers<'a> {
    pub(crate) disks: &'a [DiskId],
    /// How many of these disks are needed to serve a read: 1 for replication, or the number of data shards of
    /// an erasure code.
    pub(crate) needed: usize,
}

/// The sort key for choosing among disks. Lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Rank {
    pub(crate) is_slow: bool,
    pub(crate) locality: Locality,
    /// The total cost of the disk's outstanding read calls, in bytes.
    pub(crate) queued: u64,
}

/// Why a call is made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Read,
    Hedge,
    Probe,
}

/// Identifies an outstanding read call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket(DiskId, u64);

/// The state of all disks.
pub(super) struct Scoreboard {
    disks: BTreeMap<DiskId, Disk>,
    next_ticket: u64,
    hedges: Allowance,
    probes: Allowance,
}

#[derive(Default)]
struct Disk {
    locality: Locality,
    /// The outstanding calls by ticket number, oldest first.
    open: BTreeMap<u64, OpenCall>,
    /// The total cost of the outstanding calls, in bytes.
    queued: u64,
    last_answer: Duration,
    last_probe: Duration,
    histories: [History; Request::CLASSES],
}

struct OpenCall {
    began: Duration,
    request: Request,
    /// The queue depth when the call started: the cost of all outstanding calls including this one, divided
    /// by its own cost.
    depth: f64,
}

#[derive(Default)]
struct History {
    /// The recent latency samples, newest first.
    samples: VecDeque<Sample>,
    last_sampled: Duration,
}

#[derive(Clone, Copy)]
struct Sample {
    latency: Duration,
    depth: f64,
}

impl Default for Scoreboard {
    fn default() -> Scoreboard {
        let (hedges, probes) = (Allowance::for_hedges(), Allowance::for_probes());
        Scoreboard { disks: BTreeMap::new(), next_ticket: 0, hedges, probes }
    }
}

impl Scoreboard {
    pub(super) fn set_localities(&mut self, localities: &BTreeMap<DiskId, Locality>) {
        self.disks.retain(|id, _| localities.contains_key(id));
        for (id, locality) in localities {
            self.disks.entry(*id).or_default().locality = *locality;
        }
    }

    pub(super) fn locality(&self, disk: DiskId) -> Locality {
        self.disks.get(&disk).map(|disk| disk.locality).unwrap_or_default()
    }

    /// The rank of each peer, in their order.
    pub(super) fn ranks(&self, peers: Peers<'_>, request: Request, now: Duration) -> Vec<Rank> {
        let rank = |id: &DiskId| match self.disks.get(id) {
            Some(disk) => Rank {
                is_slow: self.is_slow(*id, disk, peers, request, now),
                locality: disk.locality,
                queued: disk.queued,
            },
            None => Rank::default(),
        };
        peers.disks.iter().map(rank).collect()
    }

    fn is_slow(&self, id: DiskId, disk: &Disk, peers: Peers<'_>, request: Request, now: Duration) -> bool {
        let is_beaten = |sample: Sample| {
            let others = peers.disks.iter().filter(|other| **other != id);
            let others =
                others.filter_map(|other| self.disks.get(other)?.cautious(request, sample.depth, now));
            nth_fastest(others, peers.needed).is_some_and(|other| sample.latency > other * SLOW_FACTOR)
        };
        let is_stalled = disk.stall(now).is_some_and(|(latency, oldest)| {
            latency > request.patience().max(oldest.patience()) && is_beaten(Sample { latency, depth: 1.0 })
        });
        is_stalled || disk.has_strikes(request, now, is_beaten)
    }

    /// How long a read that was sent to `disk` waits before it is hedged.
    pub(super) fn hedge_delay(
        &self,
        peers: Peers<'_>,
        disk: DiskId,
        request: Request,
        now: Duration,
    ) -> Duration {
        let queued = self.disks.get(&disk).map_or(0, |disk| disk.queued);
        let depth = queued as f64 / request.weight() as f64;
        let usual = peers.disks.iter().filter_map(|id| self.disks.get(id)?.usual(request, depth, now));
        let delay = nth_fastest(usual, peers.needed).map_or(FIRST_HEDGE_DELAY, |usual| usual * HEDGE_FACTOR);
        delay.max(request.patience())
    }

    pub(super) fn try_hedge(&mut self, calls: usize, bytes: u64) -> bool {
        self.hedges.spend(calls, bytes)
    }

    /// Returns an idle disk that should receive a duplicate of the read just sent, to measure its latency.
    /// The probe is charged to its rate limit.
    ///
    /// The target is a slow disk that may have recovered. While some disk has high latency, a disk without
    /// samples also qualifies, because a nearby disk that was always slow would otherwise have nothing to be
    /// compared with.
    pub(super) fn probe(&mut self, peers: Peers<'_>, request: Request, now: Duration) -> Option<DiskId> {
        let known = || peers.disks.iter().filter_map(|id| Some((*id, self.disks.get(id)?)));
        if !known().any(|(_, disk)| disk.has_strikes(request, now, |_| true)) {
            return None;
        }
        let is_due = |(id, disk): &(DiskId, &Disk)| match disk.samples(request, now).next() {
            Some(newest) => {
                let interval = (newest.latency * PROBE_FACTOR).min(PROBE_INTERVAL_MAX);
                now >= disk.last_probe.max(disk.histories[request.class()].last_sampled) + interval
                    && self.is_slow(*id, disk, peers, request, now)
            }
            None => disk.last_probe.is_zero() || now >= disk.last_probe + PROBE_INTERVAL_MAX,
        };
        let (id, _) = known().filter(|(_, disk)| disk.open.is_empty()).find(is_due)?;
        self.probes.spend(1, request.bytes).then(|| {
            self.disks.entry(id).or_default().last_probe = now;
            id
        })
    }

    /// Notes that a call is sent.
    pub(super) fn begin(&mut self, id: DiskId, request: Request, purpose: Purpose, now: Duration) -> Ticket {
        if purpose == Purpose::Read {
            self.hedges.earn(request.bytes);
            self.probes.earn(request.bytes);
        }
        self.next_ticket += 1;
        let disk = self.disks.entry(id).or_default();
        disk.queued += request.weight();
        let depth = disk.queued as f64 / request.weight() as f64;
        disk.open.insert(self.next_ticket, OpenCall { began: now, request, depth });
        Ticket(id, self.next_ticket)
    }

    /// Records the end of a call. A failed or dropped call yields no latency sample.
    pub(super) fn end(&mut self, Ticket(id, number): Ticket, has_succeeded: bool, now: Duration) {
        // The disk may have left the cluster map meanwhile.
        let Some(disk) = self.disks.get_mut(&id) else { return };
        let Some(OpenCall { began, request, depth }) = disk.open.remove(&number) else { return };
        disk.queued -= request.weight();
        debug_assert_eq!(disk.queued == 0, disk.open.is_empty(), "`queued` is the weight of the open calls");
        if !has_succeeded {
            return;
        }
        disk.last_answer = now;
        let history = &mut disk.histories[request.class()];
        if began >= history.last_sampled {
            history.samples.truncate(if began < history.last_sampled + EXPIRY { SAMPLES - 1 } else { 0 });
            history.samples.push_front(Sample { latency: now.saturating_sub(began), depth });
            history.last_sampled = now;
        }
    }
}

impl Disk {
    /// The samples of the request's class, the newest first.
    fn samples(&self, request: Request, now: Duration) -> impl Iterator<Item = Sample> {
        let history = &self.histories[request.class()];
        let is_current = now < history.last_sampled + EXPIRY;
        history.samples.iter().copied().filter(move |_| is_current)
    }

    /// Returns whether the last [`STRIKES`] samples all exceeded the request's latency allowance and satisfy
    /// `is_bad`.
    fn has_strikes(&self, request: Request, now: Duration, is_bad: impl Fn(Sample) -> bool) -> bool {
        let last = self.samples(request, now).take(STRIKES);
        last.take_while(|sample| sample.latency > request.patience() && is_bad(*sample)).count() == STRIKES
    }

    /// Returns the disk's median latency, scaled to a queue of `depth`.
    fn usual(&self, request: Request, depth: f64, now: Duration) -> Option<Duration> {
        let (mut latencies, mut count) = ([Duration::ZERO; SAMPLES], 0);
        for sample in self.samples(request, now) {
            latencies[count] = sample.scaled(request, depth);
            count += 1;
        }
        latencies[..count].sort_unstable();
        (count > 0).then(|| latencies[(count - 1) / 2])
    }

    /// Returns a pessimistic latency estimate: the largest of the median, the newest sample and the current
    /// stall. Reads move here from another disk only if this estimate beats it.
    fn cautious(&self, request: Request, depth: f64, now: Duration) -> Option<Duration> {
        let newest = self.samples(request, now).next()?.scaled(request, depth);
        let stall = self.stall(now).map_or(Duration::ZERO, |(stall, _)| stall);
        Some(self.usual(request, depth, now)?.max(newest).max(stall))
    }

    /// Returns how long the disk has had outstanding calls without completing any, and the oldest such call.
    fn stall(&self, now: Duration) -> Option<(Duration, Request)> {
        let (_, oldest) = self.open.first_key_value()?;
        Some((now.saturating_sub(oldest.began.max(self.last_answer)), oldest.request))
    }
}

impl Sample {
    /// Scales this sample's latency to a queue of `depth`, assuming that the disk serves one call at a time.
    /// It is never scaled down for a shorter queue.
    fn scaled(self, request: Request, depth: f64) -> Duration {
        let most = if request.class() == 0 { SMALL_SCALE_MAX } else { f64::MAX };
        self.latency.mul_f64((depth / self.depth).clamp(1.0, most))
    }
}

/// The latency of the slowest of the `count` fastest disks; of fewer, if fewer are known.
fn nth_fastest(latencies: impl Iterator<Item = Duration>, count: usize) -> Option<Duration> {
    if count == 1 {
        return latencies.min();
    }
    let mut latencies: Vec<Duration> = latencies.collect();
    latencies.sort_unstable();
    latencies.into_iter().take(count).next_back()
}
