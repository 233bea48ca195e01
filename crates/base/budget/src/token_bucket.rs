//! The token bucket of one limit in one mount, and the demand that the mount reports for it.
//!
//! The balance grows at the mount's share of the limit, up to one second's worth. A request may begin whenever the balance is not
//! negative, and then takes its whole cost. So a request that is larger than the burst needs no special case: it leaves a debt, for
//! which the next one waits.

use core::time::Duration;

use types::limits::Limits;

use crate::shares::WHOLE_SHARE;

/// The unused time that a mount can save up, in seconds.
const BURST: f64 = 1.0;

/// The most debt that requests leave which could not wait, in seconds.
const DEBT_MAX: f64 = 10.0;

/// A mount that did not wait asks for this multiple of what it used. The excess is lost to the other mounts, so it is small.
const HEADROOM: f64 = 1.125;

/// The same for a mount that waited for less than half of the time.
const GROWTH: f64 = 2.0;

/// The limits of one mount, and how much they have delayed it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ThrottleStats {
    /// The limits of the volume.
    pub limits: Limits,
    /// This mount's part of them.
    pub share: Limits,
    /// The sum of the waits of all requests, in the order of [`LimitKind::ALL`](types::limits::LimitKind::ALL).
    pub throttled: [Duration; 3],
    /// The requests that are waiting now.
    pub waiting: u64,
}

/// One limit in one mount. It counts the waiting requests, and its owner keeps them in order.
#[derive(Debug)]
pub struct TokenBucket {
    limit: Option<u64>,
    share: u32,
    balance: f64,
    now: Duration,
    waiting: u32,
    throttled: Duration,
    window: Window,
}

/// What has happened since the last report of demand.
#[derive(Debug, Default)]
struct Window {
    length: Duration,
    /// The time during which any request waited.
    backlogged: Duration,
    used: f64,
}

impl Default for TokenBucket {
    fn default() -> TokenBucket {
        let (now, throttled, window) = Default::default();
        TokenBucket { limit: None, share: WHOLE_SHARE, balance: 0.0, now, waiting: 0, throttled, window }
    }
}

impl TokenBucket {
    /// Moves the bucket's time forward. All other methods act at that time.
    pub fn advance(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.now);
        self.now += passed;
        self.balance = (self.balance + self.rate() * passed.as_secs_f64()).min(self.rate() * BURST);
        self.throttled += passed * self.waiting;
        self.window.length += passed;
        if self.waiting > 0 {
            self.window.backlogged += passed;
        }
    }

    /// Sets the volume's limit per second. Of the debt under another limit, at most a second remains.
    pub fn set_limit(&mut self, limit: Option<u64>) {
        if std::mem::replace(&mut self.limit, limit) != limit {
            self.balance = self.balance.clamp(-self.rate() * BURST, self.rate() * BURST);
        }
    }

    /// Sets the mount's share of the limit, in parts of [`WHOLE_SHARE`].
    pub fn set_share(&mut self, share: u32) {
        self.share = share.clamp(1, WHOLE_SHARE);
    }

    /// The volume's limit per second.
    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// The mount's part of the limit per second, rounded up.
    pub fn own_limit(&self) -> Option<u64> {
        self.limit.map(|_| self.rate().ceil() as u64)
    }

    /// The sum of the waits of all requests.
    pub fn throttled(&self) -> Duration {
        self.throttled
    }

    /// The number of waiting requests.
    pub fn waiting(&self) -> u32 {
        self.waiting
    }

    /// Counts a request as waiting.
    pub fn join(&mut self) {
        self.waiting += 1;
    }

    /// Undoes [`TokenBucket::join`].
    pub fn leave(&mut self) {
        self.waiting -= 1;
    }

    /// Admits a new request, unless it has to wait or would overtake one that waits.
    pub fn try_take(&mut self, cost: u64) -> bool {
        self.limit.is_none() || self.waiting == 0 && self.take(cost).is_ok()
    }

    /// Admits the request whose turn it is.
    ///
    /// # Errors
    /// It has to wait for this long, unless the limit or the share changes.
    pub fn take(&mut self, cost: u64) -> Result<(), Duration> {
        if self.limit.is_some() && self.balance < 0.0 {
            let wait = (-self.balance / self.rate()).min(DEBT_MAX);
            return Err(Duration::from_secs_f64(wait) + Duration::from_nanos(1));
        }
        self.charge(cost as f64);
        Ok(())
    }

    /// Admits a request that must not wait. It leaves a bounded debt.
    pub fn force(&mut self, cost: u64) {
        let lowest = self.balance.min(-self.rate() * DEBT_MAX);
        self.charge(cost as f64);
        self.balance = self.balance.max(lowest);
    }

    /// Pays toward work that can wait, and returns what is left of its cost. It takes only what exceeds half of the burst, so no
    /// request waits because of it.
    pub fn take_spare(&mut self, cost: f64) -> f64 {
        let spare = match self.limit {
            None => cost,
            Some(_) if self.waiting > 0 => 0.0,
            Some(_) => (self.balance - self.rate() * BURST / 2.0).clamp(0.0, cost),
        };
        self.charge(spare);
        cost - spare
    }

    /// Corrects the cost of a request that has ended, such as a short read.
    pub fn correct(&mut self, paid: u64, cost: u64) {
        self.charge(cost as f64 - paid as f64);
    }

    /// The share that the mount wants, judging by the time since the last call.
    pub fn demand(&mut self) -> u32 {
        let Window { length, backlogged, used } = std::mem::take(&mut self.window);
        let Some(limit) = self.limit.filter(|_| !length.is_zero()) else { return 0 };
        // How much a mount would use without its limit cannot be measured while it mostly waits.
        if backlogged * 2 > length {
            return WHOLE_SHARE;
        }
        let factor = if backlogged.is_zero() { HEADROOM } else { GROWTH };
        let rate = (used / length.as_secs_f64() * factor).max(-self.balance / BURST);
        ((rate / limit as f64).clamp(0.0, 1.0) * f64::from(WHOLE_SHARE)) as u32
    }

    fn charge(&mut self, cost: f64) {
        if self.limit.is_some() {
            self.balance = (self.balance - cost).min(self.rate() * BURST);
            self.window.used += cost;
        }
    }

    /// Tokens per second; 0 without a limit.
    fn rate(&self) -> f64 {
        self.limit.unwrap_or(0) as f64 * f64::from(self.share) / f64::from(WHOLE_SHARE)
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, TokenBucket, WHOLE_SHARE};

    /// A bucket for 100 a second that has been idle for a minute.
    fn rested() -> TokenBucket {
        let mut bucket = TokenBucket::default();
        bucket.set_limit(Some(100));
        bucket.advance(Duration::from_secs(60));
        bucket
    }

    fn wait_ms(bucket: &mut TokenBucket) -> u128 {
        bucket.take(0).err().unwrap_or_default().as_millis()
    }

    #[test]
    fn the_burst_is_one_second_and_a_larger_request_leaves_a_debt() {
        let mut bucket = rested();
        assert!(bucket.try_take(400) && !bucket.try_take(1));
        assert_eq!(wait_ms(&mut bucket), 3000);
        bucket.correct(400, 150);
        assert_eq!(wait_ms(&mut bucket), 500);
    }

    #[test]
    fn a_new_request_does_not_overtake_a_waiting_one() {
        let mut bucket = rested();
        bucket.join();
        bucket.join();
        assert!(!bucket.try_take(1));
        bucket.advance(Duration::from_secs(63));
        assert_eq!(bucket.throttled(), Duration::from_secs(6));
    }

    #[test]
    fn forced_debt_is_bounded_and_does_not_outlive_its_limit() {
        let mut bucket = rested();
        bucket.force(1_000_000);
        bucket.advance(Duration::from_secs(61));
        assert_eq!(wait_ms(&mut bucket), 9000);
        bucket.set_limit(Some(10));
        assert_eq!(wait_ms(&mut bucket), 1000);
        bucket.set_limit(None);
        assert!(bucket.try_take(u64::MAX) && bucket.try_take(1));
    }

    #[test]
    fn demand_follows_use_unless_the_mount_mostly_waits() {
        let mut bucket = rested();
        assert_eq!(bucket.demand(), 0);
        assert!(bucket.try_take(50));
        bucket.advance(Duration::from_secs(61));
        assert_eq!(bucket.demand(), WHOLE_SHARE / 16 * 9);
        bucket.join();
        bucket.advance(Duration::from_secs(62));
        assert_eq!(bucket.demand(), WHOLE_SHARE);
    }
}
