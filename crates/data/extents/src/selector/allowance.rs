//! A token bucket that limits duplicate reads to a share of all reads, in calls and in bytes.

/// Tokens are counted in hundredths, so that a share in percent is exact.
const PERCENT: u64 = 100;

/// The rate limit for one kind of duplicate read: hedges or probes.
#[derive(Debug)]
pub(super) struct Allowance {
    percent: u64,
    calls: Tokens,
    bytes: Tokens,
}

#[derive(Debug)]
struct Tokens {
    left: u64,
    most: u64,
}

impl Allowance {
    /// Creates the rate limit for hedges. The initial tokens allow a burst of small reads; tokens for large
    /// ones must first be earned by ordinary reads.
    pub(super) fn for_hedges() -> Allowance {
        Allowance { percent: 5, calls: Tokens::new(64, 64), bytes: Tokens::new(1 << 20, 4 << 20) }
    }

    /// Creates the rate limit for probes. It is separate, so that hedges cannot starve the probes that detect
    /// a recovered disk.
    pub(super) fn for_probes() -> Allowance {
        Allowance { percent: 2, calls: Tokens::new(8, 8), bytes: Tokens::new(64 << 10, 2 << 20) }
    }

    /// Adds the tokens that one ordinary read call earns.
    pub(super) fn earn(&mut self, bytes: u64) {
        self.calls.add(self.percent);
        self.bytes.add(self.percent * bytes);
    }

    /// Takes the tokens for duplicate calls, if there are enough.
    pub(super) fn spend(&mut self, calls: usize, bytes: u64) -> bool {
        let calls = self.calls.left.checked_sub(calls as u64 * PERCENT);
        let Some(left) = calls.zip(self.bytes.left.checked_sub(bytes * PERCENT)) else { return false };
        (self.calls.left, self.bytes.left) = left;
        true
    }
}

impl Tokens {
    fn new(first: u64, most: u64) -> Tokens {
        Tokens { left: first * PERCENT, most: most * PERCENT }
    }

    fn add(&mut self, hundredths: u64) {
        self.left = self.most.min(self.left + hundredths);
    }
}
