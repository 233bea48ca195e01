//! Leader discovery: one of several replicas serves calls, and the others redirect to it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

/// How long an unresponsive replica is skipped, unless a redirect names it. Each attempt would wait for a timeout,
/// while another replica may have become the leader.
const REST: Duration = Duration::from_secs(2);

/// The search for the leader. All connections of a link share it.
pub(crate) struct Seek {
    among: watch::Receiver<Vec<SocketAddr>>,
    now: watch::Sender<Option<SocketAddr>>,
    /// Whether the current address came from a redirect, in which case it need not be a known address.
    is_told: AtomicBool,
    /// The replica that most recently timed out, and when.
    silent: Mutex<Option<(SocketAddr, Instant)>>,
    /// The remaining addresses of the last redirect. A name can resolve to an IPv6 and an IPv4 address, of which only one works.
    untried: Mutex<VecDeque<SocketAddr>>,
}

impl Seek {
    pub(crate) fn new(among: watch::Receiver<Vec<SocketAddr>>) -> Arc<Seek> {
        let first = among.borrow().first().copied();
        let (now, is_told) = (watch::Sender::new(first), AtomicBool::new(false));
        Arc::new(Seek { among, now, is_told, silent: Mutex::default(), untried: Mutex::default() })
    }

    /// Subscribes to the address that should be tried.
    pub(crate) fn place(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.now.subscribe()
    }

    /// Whether there is more than one candidate address.
    pub(crate) fn has_others(&self) -> bool {
        self.among.borrow().len() > 1
    }

    /// Records that the process at `address` does not respond.
    pub(crate) fn is_silent(&self, address: SocketAddr) {
        *self.silent.lock() = Some((address, Instant::now()));
        self.not_at(address, &[]);
    }

    /// A connection to `address` succeeded, so the other addresses of the same server need not be tried.
    pub(crate) fn reached(&self, address: SocketAddr) {
        let is_current = *self.now.borrow() == Some(address);
        if is_current {
            self.untried.lock().clear();
        }
    }

    /// Records that the leader is not at `address`; `told` are the addresses of a redirect. Only the first report about
    /// an address counts.
    pub(crate) fn not_at(&self, address: SocketAddr, told: &[SocketAddr]) {
        let all = self.among.borrow();
        let silent = *self.silent.lock();
        let rests = |one: &SocketAddr| silent.is_some_and(|(at, since)| at == *one && since.elapsed() < REST);
        self.now.send_if_modified(|now| {
            if *now != Some(address) {
                return false;
            }
            let mut untried = self.untried.lock();
            if !told.is_empty() {
                *untried = told.iter().copied().filter(|told| *told != address).collect();
            }
            let told = untried.pop_front();
            self.is_told.store(told.is_some(), Ordering::Relaxed);
            let behind = all.iter().position(|one| *one == address).map_or(0, |at| at + 1);
            let others = || all.iter().cycle().skip(behind).take(all.len()).copied();
            let next = told.or_else(|| others().find(|one| !rests(one))).or_else(|| others().next());
            now.is_some() && std::mem::replace(now, next) != next
        });
    }

    /// Tracks changes to the candidate addresses until their sender is dropped.
    pub(crate) async fn follow(self: Arc<Seek>) {
        let mut among = self.among.clone();
        while among.changed().await.is_ok() {
            let all = among.borrow_and_update().clone();
            self.now.send_if_modified(|now| {
                let stays = now.is_some_and(|now| all.contains(&now) || self.is_told.load(Ordering::Relaxed));
                if stays || all.is_empty() {
                    return false;
                }
                *now = all.first().copied();
                true
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::sync::watch;

    use super::Seek;

    #[test]
    fn each_is_tried_in_turn_and_an_answered_address_first() {
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let (_tell, among) = watch::channel(vec![at(1), at(2), at(3)]);
        let seek = Seek::new(among);
        let place = seek.place();
        let check = |port| assert_eq!(*place.borrow(), Some(at(port)));
        check(1);
        seek.not_at(at(1), &[]);
        check(2);
        // The link's other connection reports the same address later.
        seek.not_at(at(1), &[]);
        check(2);
        seek.not_at(at(2), &[]);
        seek.not_at(at(3), &[]);
        check(1);
        seek.not_at(at(1), &[at(9)]);
        check(9);
        seek.not_at(at(9), &[]);
        check(1);
        seek.not_at(at(1), &[at(1)]);
        check(2);
        // An unresponsive replica is skipped, unless a redirect names it.
        seek.is_silent(at(2));
        check(3);
        seek.not_at(at(3), &[]);
        seek.not_at(at(1), &[]);
        check(3);
        seek.not_at(at(3), &[at(2)]);
        check(2);
    }

    #[test]
    fn every_address_of_a_redirect_is_tried_until_one_connects() {
        let [seed, v6, v4] = ["10.0.0.1:7", "[fd00::2]:7", "10.0.0.2:7"].map(|at| at.parse().unwrap());
        let (_tell, among) = watch::channel(vec![seed]);
        let seek = Seek::new(among);
        let place = seek.place();
        for (failed, told, next) in [(seed, &[v6, v4][..], v6), (v6, &[], v4), (v4, &[], seed)] {
            seek.not_at(failed, told);
            assert_eq!(*place.borrow(), Some(next));
        }
        // After a leader that was reached has died, its other address would only delay the failover.
        seek.not_at(seed, &[v6, v4]);
        seek.reached(v6);
        seek.not_at(v6, &[]);
        assert_eq!(*place.borrow(), Some(seed));
    }
}
