//! Decides which operations of a disk start, and which wait. Performs no I/O.
//!
//! A device serves what it has been given in its own order, so priorities work only while its queue is short. Operations start
//! while the cost of those in flight is below a window, and otherwise wait here, in one queue for each [`IoClass`]:
//!
//! - `Log` goes first and ignores the window.
//! - `Background` gets a fifth of the bytes in flight while applications use the disk, and half of the window otherwise.
//! - Of `Read` and `Write`, the class with less in flight goes next.
//!
//! The window grows while it is full and operations end quickly, and shrinks when they are slow. A slow disk therefore keeps
//! its backlog here, where urgent operations pass it and the hang watchdog does not count it.
//!
//! Volumes take turns within a class. While several use the disk, the window aims at a much shorter latency, because an operation
//! cannot pass those that the device already has. A volume with nothing in flight may then exceed the window a little.

use std::time::{Duration, Instant};

use budget::{ByVolume, Contention, FairQueue};
use types::VolumeId;

use crate::IoClass::{self, Background, Log, Read, Write};

/// The minimum cost of an operation. Larger operations cost their length in bytes.
const COST_MIN: u64 = 128 << 10;

/// A volume is charged its bytes, and this much for each operation.
const OPERATION_CHARGE: u64 = 64 << 10;

/// The bounds of the admission window, which limits the cost in flight: 32 to 256 small operations.
const WINDOW_MIN: u64 = 4 << 20;
const WINDOW_MAX: u64 = 32 << 20;

/// While volumes compete, those with nothing in flight may start an operation until the window is exceeded by this much.
const HEADROOM: u64 = 2 << 20;

/// The total cost in flight above which even log operations must wait.
const LOG_WINDOW: u64 = WINDOW_MAX + (16 << 20);

/// The maximum number of operations in flight.
pub(crate) const IN_FLIGHT_MAX: u32 = (LOG_WINDOW / COST_MIN) as u32;

/// The cost that background I/O may have in flight even while applications use the disk.
const BACKGROUND_MIN: u64 = 1 << 20;

/// An operation that takes longer than this shrinks the admission window.
const SLOW: Duration = Duration::from_millis(250);

/// As [`SLOW`], while several volumes use the disk.
const SLOW_IF_CONTENDED: Duration = Duration::from_millis(4);

/// Applications count as using the disk for this long after their last operation.
const RECENT: Duration = Duration::from_millis(100);

/// An admitted operation's share of the admission window. [`Admission::end`] releases it.
pub(crate) struct Ticket {
    class: IoClass,
    volume: VolumeId,
    cost: u64,
    began: Instant,
}

struct Waiting<T> {
    cost: u64,
    since: Instant,
    operation: T,
}

/// The queues of operations that wait for one disk. The callers bound their length: the store limits puts and
/// copies, and servers limit calls.
pub(crate) struct Admission<T> {
    /// One queue for each priority class.
    queues: [FairQueue<Waiting<T>>; 4],
    /// Its times count from `created`.
    contention: Contention,
    created: Instant,
    /// The cost in flight, by class.
    running: [u64; 4],
    /// The number of operations in flight.
    by_volume: ByVolume,
    window: u64,
    /// When the last foreground read or write completed.
    last_foreground: Option<Instant>,
}

impl<T> Admission<T> {
    pub(crate) fn new() -> Admission<T> {
        Admission {
            queues: std::array::from_fn(|_| FairQueue::new(COST_MIN as u32)),
            contention: Contention::new(),
            created: Instant::now(),
            running: [0; 4],
            by_volume: ByVolume::new(),
            window: WINDOW_MIN,
            last_foreground: None,
        }
    }

    /// Queues an operation of `len` bytes.
    pub(crate) fn push(&mut self, class: IoClass, volume: VolumeId, len: u64, now: Instant, operation: T) {
        if matches!(class, Read | Write) {
            self.contention.note(volume, now - self.created);
        }
        let waiting = Waiting { cost: len.max(COST_MIN), since: now, operation };
        self.queues[class as usize].push(volume, len + OPERATION_CHARGE, waiting);
    }

    /// Returns the next operation that may start. Operations wait only while another is in flight, so the
    /// caller must call this again after each completion.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<(Ticket, T)> {
        let (class, volume) = match self.next_class(now) {
            Some(class) => (class, self.queues[class as usize].next_turn(|_, _| true)?.0),
            None => self.next_beyond_window(now)?,
        };
        let Waiting { cost, since, operation } = self.queues[class as usize].pop_of(volume)?;
        self.by_volume.add(volume, 1);
        if matches!(class, Read | Write) {
            self.contention.count_wait(volume, since - self.created, now - self.created);
        }
        self.running[class as usize] += cost;
        Some((Ticket { class, volume, cost, began: now }, operation))
    }

    /// Releases a completed operation's share of the window, and resizes the window based on its latency.
    pub(crate) fn end(&mut self, ticket: Ticket, now: Instant) {
        let slow = if self.contention.is_contended(now - self.created) { SLOW_IF_CONTENDED } else { SLOW };
        if now.saturating_duration_since(ticket.began) > slow {
            self.window = self.window.saturating_sub(ticket.cost).max(WINDOW_MIN);
        } else if self.total() >= self.window {
            self.window = (self.window + ticket.cost).min(WINDOW_MAX);
        }
        if matches!(ticket.class, Read | Write) {
            self.last_foreground = Some(now);
        }
        self.cancel(ticket);
    }

    /// Releases a ticket's share of the window without resizing it, as for an operation that never started.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        self.running[ticket.class as usize] -= ticket.cost;
        self.by_volume.remove(ticket.volume, 1);
    }

    /// Removes all waiting operations.
    pub(crate) fn drain(&mut self) -> Vec<T> {
        self.queues.iter_mut().flat_map(FairQueue::drain).map(|waiting| waiting.operation).collect()
    }

    fn next_class(&self, now: Instant) -> Option<IoClass> {
        if self.is_waiting(Log) {
            return (self.total() < LOG_WINDOW).then_some(Log);
        }
        if self.total() >= self.window {
            return None;
        }
        if self.is_waiting(Background) && self.running[Background as usize] < self.background_limit(now) {
            return Some(Background);
        }
        let waiting = [Read, Write].into_iter().filter(|class| self.is_waiting(*class));
        waiting.min_by_key(|class| self.running[*class as usize])
    }

    /// A waiting volume that has nothing in flight. It should not wait for another volume's slow operations, such as reads on a
    /// cloud disk that throttles only those.
    fn next_beyond_window(&mut self, now: Instant) -> Option<(IoClass, VolumeId)> {
        if self.total() >= self.window + HEADROOM || !self.contention.is_contended(now - self.created) {
            return None;
        }
        let is_idle = |volume: VolumeId, _: u64| self.by_volume.of(volume) == 0;
        [Read, Write]
            .into_iter()
            .find_map(|class| Some((class, self.queues[class as usize].next_turn(is_idle)?.0)))
    }

    fn background_limit(&self, now: Instant) -> u64 {
        let foreground = self.running[Read as usize] + self.running[Write as usize];
        let is_in_use = foreground > 0
            || self.is_waiting(Read)
            || self.is_waiting(Write)
            || self.last_foreground.is_some_and(|last| now.saturating_duration_since(last) < RECENT);
        if is_in_use { (foreground / 4).max(BACKGROUND_MIN) } else { self.window / 2 }
    }

    fn is_waiting(&self, class: IoClass) -> bool {
        !self.queues[class as usize].is_empty()
    }

    fn total(&self) -> u64 {
        self.running.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::time::{Duration, Instant};

    use types::VolumeId;

    use super::{Admission, IN_FLIGHT_MAX, RECENT, Ticket};
    use crate::IoClass::{self, Background, Log, Read, Write};

    /// A device that serves operations one at a time, in the order in which they started.
    struct Device {
        admission: Admission<IoClass>,
        started: VecDeque<(Ticket, IoClass)>,
        now: Instant,
    }

    impl Device {
        fn new() -> Device {
            Device { admission: Admission::new(), started: VecDeque::new(), now: Instant::now() }
        }

        fn submit(&mut self, class: IoClass, len: u64, count: usize) {
            (0..count).for_each(|_| self.admission.push(class, VolumeId(1), len, self.now, class));
            self.started.extend(std::iter::from_fn(|| self.admission.pop(self.now)));
        }

        /// Serves up to `count` operations, and returns their classes.
        fn serve(&mut self, count: usize, each: Duration) -> Vec<IoClass> {
            let next = || {
                let (ticket, class) = self.started.pop_front()?;
                self.now += each;
                self.admission.end(ticket, self.now);
                self.submit(class, 0, 0);
                Some(class)
            };
            std::iter::from_fn(next).take(count).collect()
        }
    }

    const QUICK: Duration = Duration::from_micros(10);

    #[test]
    fn a_slow_disk_keeps_its_backlog_in_the_queue_and_the_log_passes_it() {
        let mut device = Device::new();
        device.submit(Read, 4096, 5000);
        device.serve(1000, QUICK);
        assert_eq!(device.started.len(), 256, "a fast disk gets a deep queue");
        device.serve(500, Duration::from_millis(50));
        assert_eq!(device.started.len(), 32, "at 20 IOPS");
        device.submit(Log, 4096, 1);
        device.submit(Write, 4096, 1);
        let served = device.serve(usize::MAX, QUICK);
        let place = |class| served.iter().position(|served| *served == class);
        assert_eq!((place(Log), place(Write), served.len()), (Some(32), Some(33), 3502));
    }

    #[test]
    fn background_gets_a_fifth_of_the_bytes_while_others_wait() {
        let mut device = Device::new();
        for class in [Background, Read, Write] {
            device.submit(class, 256 << 10, 5000);
        }
        let served = device.serve(5000, QUICK);
        let count = |class| served.iter().filter(|served| **served == class).count();
        assert!((900..=1100).contains(&count(Background)), "{}", count(Background));
        assert!(count(Read).abs_diff(count(Write)) < 100, "{} and {}", count(Read), count(Write));
    }

    #[test]
    fn background_leaves_room_for_a_single_reader_until_it_is_gone() {
        let mut device = Device::new();
        device.submit(Read, 4096, 1);
        device.serve(1, QUICK);
        device.submit(Background, 1 << 20, 100);
        assert_eq!(device.started.len(), 1);
        device.serve(1, RECENT);
        assert_eq!(device.started.len(), 2);
    }

    #[test]
    fn a_second_volume_passes_the_backlog_and_shortens_the_queue_in_the_device() {
        let (mut device, each) = (Device::new(), Duration::from_millis(1));
        device.submit(Read, 1 << 20, 1000);
        device.serve(100, each);
        assert_eq!(device.started.len(), 32, "one volume gets a deep queue");
        // A read that is labeled `Log`, so that it can be told from the others.
        let place_of_other = |device: &mut Device| {
            device.admission.push(Read, VolumeId(2), 4096, device.now, Log);
            device.serve(100, each).iter().position(|served| *served == Log).expect("it is served")
        };
        assert!(place_of_other(&mut device) <= 33);
        assert!(place_of_other(&mut device) <= 10);
    }

    #[test]
    fn volumes_with_nothing_in_flight_exceed_a_full_window_within_a_bound() {
        let mut device = Device::new();
        device.submit(Read, 1 << 20, 100);
        assert_eq!(device.started.len(), 4);
        for (volumes, started) in [(2..3, 5), (2..3, 5), (3..100, 20)] {
            volumes
                .for_each(|volume| device.admission.push(Write, VolumeId(volume), 4096, device.now, Write));
            device.submit(Read, 0, 0);
            assert_eq!(device.started.len(), started);
        }
        assert_eq!(device.serve(usize::MAX, QUICK).len(), 199);
        assert_eq!(device.admission.by_volume.total(), 0);
    }

    #[test]
    fn even_the_log_is_bounded() {
        let mut device = Device::new();
        device.submit(Log, 4096, 1000);
        assert_eq!(device.started.len(), IN_FLIGHT_MAX as usize);
        assert_eq!(device.serve(usize::MAX, QUICK).len(), 1000);
    }
}
