//! Classifies data as hot, warm or cold by a hidden Markov model of its reads.
//!
//! The model steps once an hour. It observes in how many ten-minute periods the data was read, so a scan counts once, however many
//! reads it takes. A forward filter updates the probabilities on access, and catches up on idle hours.
#![no_std]

#[cfg(test)]
mod tests;

const PERIOD_SECONDS: u64 = 600;
const PERIODS_PER_HOUR: u32 = 6;

/// Periods are counted modulo this whole number of hours, which is 455 days.
const PERIODS: u32 = 65_532;

/// A last read up to this many periods in the future means that the clock was set back.
const AHEAD_MAX: u32 = 7 * 144;

/// The probability of each next state, by state. The order is hot, warm, cold.
const TRANSITIONS: [[f32; 3]; 3] = [[0.95, 0.049, 0.001], [0.005, 0.99, 0.005], [0.001, 0.001, 0.998]];

/// The probability of reads in 0, 1, 2 and more periods of an hour, by state.
const EMISSIONS: [[f32; 4]; 3] =
    [[0.2, 0.2, 0.2, 0.4], [0.92, 0.04, 0.02, 0.02], [0.96, 0.038, 0.001, 0.001]];

/// Data is hot or cold only with this probability, so that it does not move back and forth.
const CERTAIN: f32 = 0.9;

/// The probability at which the filter stops applying further idle hours, because they no longer matter.
const SETTLED: f32 = 0.97;

/// Probabilities are stored as multiples of `1 / STEPS`.
const STEPS: f32 = 127.0;

/// How much data is in use, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Temperature {
    /// It has hardly been read for days.
    Cold,
    /// It is new, or neither hot nor cold.
    Warm,
    /// It has been read again and again in the last hours.
    Hot,
}

/// What is known about the reads of one piece of data. 0 means nothing yet.
///
/// From the lowest bit: the periods with a read in the last hour that had one (2 bits), the probabilities of hot and cold before that
/// hour (7 bits each), and the period of the last read (16 bits).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Heat(pub u32);

/// The probabilities of hot, warm and cold.
type Belief = [f32; 3];

fn period_of(seconds: u64) -> u32 {
    (seconds / PERIOD_SECONDS % u64::from(PERIODS)) as u32
}

/// Advances the filter by one hour in which `reads` periods had a read.
fn step(before: Belief, reads: u32) -> Belief {
    let next: Belief = core::array::from_fn(|to| {
        (0..3).map(|from| before[from] * TRANSITIONS[from][to]).sum::<f32>() * EMISSIONS[to][reads as usize]
    });
    let sum: f32 = next.iter().sum();
    next.map(|probability| probability / sum)
}

impl Heat {
    /// The heat of data that is known to be cold. In all methods, `now` is in seconds since 1970.
    pub fn cold(now: u64) -> Heat {
        Heat::of([0.0, 0.0, 1.0], 0, period_of(now))
    }

    /// This heat, or that of new data if nothing is known yet.
    pub fn or_new(self, now: u64) -> Heat {
        if self.0 == 0 { Heat::of([0.0, 1.0, 0.0], 0, period_of(now)) } else { self }
    }

    /// The heat after a read.
    pub fn read(self, now: u64) -> Heat {
        let (known, period) = (self.or_new(now), period_of(now));
        match known.hours_until(period) {
            0 if known.period() == period && known.reads() > 0 => known,
            0 => Heat::of(known.belief(), (known.reads() + 1).min(3), period),
            hours => Heat::of(known.after(hours), 1, period),
        }
    }

    /// Classifies the data, considering only completed hours.
    pub fn temperature(self, now: u64) -> Temperature {
        let known = self.or_new(now);
        match known.after(known.hours_until(period_of(now))) {
            [hot, _, _] if hot >= CERTAIN => Temperature::Hot,
            [_, _, cold] if cold >= CERTAIN => Temperature::Cold,
            _ => Temperature::Warm,
        }
    }

    fn of([hot, _, cold]: Belief, reads: u32, period: u32) -> Heat {
        let stored = |probability: f32| (probability * STEPS + 0.5) as u32;
        Heat(reads | stored(hot) << 2 | stored(cold) << 9 | period << 16)
    }

    fn reads(self) -> u32 {
        self.0 & 3
    }

    fn period(self) -> u32 {
        (self.0 >> 16) % PERIODS
    }

    fn belief(self) -> Belief {
        let [hot, cold] = [2, 9].map(|shift| (self.0 >> shift & 127) as f32 / STEPS);
        [hot, (1.0 - hot - cold).max(0.0), cold]
    }

    /// The hours that have ended since the last read.
    fn hours_until(self, period: u32) -> u32 {
        match (period + PERIODS - self.period()) % PERIODS {
            passed if passed > PERIODS - AHEAD_MAX => 0,
            passed => (self.period() % PERIODS_PER_HOUR + passed) / PERIODS_PER_HOUR,
        }
    }

    fn after(self, hours: u32) -> Belief {
        let mut belief = self.belief();
        for hour in 0..hours {
            belief = step(belief, if hour == 0 { self.reads() } else { 0 });
            if belief[2] >= SETTLED {
                break;
            }
        }
        belief
    }
}
