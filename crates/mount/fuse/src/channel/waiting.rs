//! Interrupted requests: callers that were killed while their request waits.
//!
//! A caller that a signal reaches tells us by FUSE_INTERRUPT, once, and goes on waiting for its answer: a killed
//! process stays until it comes. A read with O_DIRECT sends none: the kernel reads on behalf of the caller, which
//! waits for that. So callers of requests that wait for long are checked anyway. Of any signal but a deadly one the
//! caller must see nothing, as on every disk: programs do not expect `EINTR` from stat(2). So a request is answered
//! with `EINTR` only
//!
//! - if it has no effect that could be missed: looking up, reading, opening, listing, and syncs. What it began runs
//!   on, and what came of it is undone: references and open files that the kernel was not told of;
//! - and if SIGKILL is pending for its caller, as /proc tells (a signal that ends a process without a core dump is
//!   turned into SIGKILL by the kernel). A caller in a pid namespace that is not visible from here shows nothing; it
//!   is answered [`GRACE`] after the interruption, whatever the signal was. A sync is not, because its reply may
//!   carry a write-back error.
//!
//! A read through the page cache is different: its killed caller exits at once, and the request stays. It is answered once
//! its caller, having been seen, no longer exists. Another program that waits for those pages then reads them itself. Any
//! read that is answered early also stops waiting for its data.
//!
//! What changes something is told ([`vfs::Filesystem::interrupt`]): it alone knows whether it has begun, and what it comes
//! to. So is what waits for a lock, of every signal: fcntl(2) and flock(2) say that it ends them. Closing is finished.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use types::Errno;
use vfs::{Abandonment, Outcome};

use super::connection::Ticket;
use super::reply::Shape;
use crate::shards::Shards;

/// How often callers are looked at, as long as anything waits.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Callers that nothing is known to have reached are looked at after their request waited this long.
const LONG: Duration = Duration::from_millis(300);

/// Of callers that wait for locks, every so many looks.
const SELDOM: u64 = 20;

/// How long a request of an invisible caller goes on after it was interrupted.
const GRACE: Duration = Duration::from_millis(500);

/// So many requests may run on without a caller. Beyond, callers wait.
const ABANDONED_MAX: usize = 1024;

/// Each shard remembers so many interruptions of requests that do not wait yet: another thread has read them, and runs them.
const EARLY_MAX: usize = 64;

/// What is known of a caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// SIGKILL is pending.
    Killed,
    /// It is not.
    Alive,
    /// No such thread exists here. It has exited, or belongs to another pid namespace.
    Missing,
    /// Nothing.
    Unseen,
}

/// What becomes of a request whose caller is gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    /// It is answered with `EINTR`.
    Answer,
    /// The same, also if its caller has exited.
    FillsPages,
    /// The same, but only if its caller is seen to be killed.
    IfKilled,
    /// It is told, and says whether there is an answer yet.
    Ask,
    /// It is told of each signal at once, and ends by itself: its caller expects `EINTR`.
    Tell,
}

/// A request that waits and may end early.
#[derive(Clone)]
pub(super) struct Waiter {
    pub(super) ticket: Ticket,
    /// The thread that waits for it, 0 if it is not visible.
    pub(super) pid: u32,
    pub(super) mode: Mode,
    /// What its answer looks like.
    pub(super) shape: Shape,
    /// Ends a read that was answered early.
    pub(super) abandonment: Option<Arc<Abandonment>>,
}

#[derive(Clone)]
struct Wait {
    waiter: Waiter,
    since: Instant,
    interrupted: Option<Instant>,
    /// It fills pages, and its caller was seen alive.
    was_seen: bool,
}

#[derive(Default)]
struct Table {
    /// By number without the bit of a resent one.
    waits: HashMap<u64, Wait>,
    early: VecDeque<u64>,
}

/// What the watching thread is told.
#[derive(Default)]
struct Signal {
    is_woken: bool,
    is_over: bool,
}

/// The requests of a connection that wait.
#[derive(Default)]
pub(super) struct Waiting {
    tables: Shards<Table>,
    abandoned: AtomicUsize,
    /// The watching thread sleeps until something waits.
    is_idle: AtomicBool,
    signal: Mutex<Signal>,
    changed: Condvar,
}

impl Waiting {
    fn wake(&self) {
        self.signal.lock().is_woken = true;
        self.changed.notify_one();
    }

    /// A request begins to wait.
    pub(super) fn begin(&self, request: u64, waiter: Waiter) {
        let since = Instant::now();
        let mut table = self.tables.of(request);
        let early = table.early.iter().position(|unique| *unique == request);
        let interrupted = early.map(|at| {
            table.early.remove(at);
            since
        });
        table.waits.insert(request, Wait { waiter, since, interrupted, was_seen: false });
        drop(table);
        if self.is_idle.load(Ordering::SeqCst) || interrupted.is_some() {
            self.wake();
        }
    }

    /// It waits no longer. `false`: it was answered meanwhile.
    pub(super) fn end(&self, request: u64) -> bool {
        let waited = self.tables.of(request).waits.remove(&request).is_some();
        if !waited {
            // Not below 0, should the kernel ever send a request twice to the same reader.
            _ = self.abandoned.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |count| count.checked_sub(1));
        }
        waited
    }

    /// The kernel says that a signal reached the caller of a request.
    pub(super) fn interrupt(&self, request: u64) {
        let mut table = self.tables.of(request);
        match table.waits.get_mut(&request) {
            Some(wait) => _ = wait.interrupted.get_or_insert_with(Instant::now),
            None => {
                if table.early.len() == EARLY_MAX {
                    table.early.pop_front();
                }
                table.early.push_back(request);
                return;
            }
        }
        drop(table);
        self.wake();
    }

    /// No more requests come.
    pub(super) fn stop(&self) {
        self.signal.lock().is_over = true;
        self.changed.notify_one();
    }

    /// Sleeps until the next look is due. Returns `false` if no more requests come.
    fn pause(&self) -> bool {
        // Set before the check, so that a request that the check misses sees it.
        self.is_idle.store(true, Ordering::SeqCst);
        let is_empty = self.tables.each().all(|table| table.waits.is_empty());
        self.is_idle.store(is_empty, Ordering::SeqCst);
        let is_quiet = |signal: &mut Signal| !signal.is_woken && !signal.is_over;
        let mut signal = self.signal.lock();
        if is_empty {
            self.changed.wait_while(&mut signal, is_quiet);
        } else {
            self.changed.wait_while_for(&mut signal, is_quiet, LOOK_EVERY);
        }
        self.is_idle.store(false, Ordering::SeqCst);
        signal.is_woken = false;
        !signal.is_over
    }

    /// Has `answer` answer each request whose caller need not wait any longer, until the end. `ask` is told of each that is to be,
    /// and whether its caller is killed for sure, and says how it is answered, if it is. `look` says what is known of a caller.
    pub(super) fn watch(
        &self,
        look: impl Fn(u32) -> Caller,
        answer: impl Fn(Waiter, Result<Outcome, Errno>),
        ask: impl Fn(u64, bool) -> Option<Result<Outcome, Errno>>,
    ) {
        let mut round = 0_u64;
        while self.pause() {
            round += 1;
            // Many may wait for locks, for hours. The kernel tells of each signal that reaches them, but an engine that is dead may
            // be the one that was told.
            let has_turn = |mode| mode != Mode::Tell || round.is_multiple_of(SELDOM);
            let suspect = |wait: &Wait| {
                wait.interrupted.is_some() || (has_turn(wait.waiter.mode) && wait.since.elapsed() >= LONG)
            };
            let mut suspects: Vec<(u64, Wait)> = Vec::new();
            for table in self.tables.each() {
                let found = table.waits.iter().filter(|(_, wait)| suspect(wait));
                suspects.extend(found.map(|(request, wait)| (*request, wait.clone())));
            }
            // A caller with a deep queue has thousands of requests.
            let mut callers = HashMap::new();
            for (request, Wait { waiter, interrupted, was_seen, .. }) in suspects {
                let caller = *callers.entry(waiter.pid).or_insert_with(|| look(waiter.pid));
                let after = interrupted.map(|at| at.elapsed());
                if (waiter.mode, caller, was_seen) == (Mode::FillsPages, Caller::Alive, false) {
                    self.tables.of(request).waits.entry(request).and_modify(|wait| wait.was_seen = true);
                }
                let has_exited = was_seen && caller == Caller::Missing;
                if !has_exited && !is_due(waiter.mode, caller, after) {
                    continue;
                }
                let told = match waiter.mode {
                    Mode::Ask | Mode::Tell => ask(request, caller == Caller::Killed),
                    Mode::Answer | Mode::FillsPages | Mode::IfKilled => Some(Err(Errno::EINTR)),
                };
                let abandonment = waiter.abandonment.clone();
                if told.is_some_and(|told| self.take(request, || answer(waiter, told))) {
                    abandonment.inspect(|read| read.abandon());
                }
            }
        }
    }

    /// Has the request answered, if it still waits and is ours to answer. [`Waiting::end`] blocks meanwhile: before
    /// the reply is out, the record that the request was run must stay.
    fn take(&self, request: u64, answer: impl FnOnce()) -> bool {
        let mut table = self.tables.of(request);
        let taken =
            self.abandoned.load(Ordering::SeqCst) < ABANDONED_MAX && table.waits.remove(&request).is_some();
        if taken {
            answer();
            self.abandoned.fetch_add(1, Ordering::SeqCst);
        }
        taken
    }
}

/// `interrupted`: how long ago, if it was.
fn is_due(mode: Mode, caller: Caller, interrupted: Option<Duration>) -> bool {
    match caller {
        _ if mode == Mode::Tell && interrupted.is_some() => true,
        Caller::Killed => true,
        Caller::Alive => false,
        Caller::Missing | Caller::Unseen => {
            mode != Mode::IfKilled && interrupted.is_some_and(|ago| ago >= GRACE)
        }
    }
}

/// What /proc tells of a thread: see proc_pid_status(5).
pub(super) fn look(pid: u32) -> Caller {
    if pid == 0 {
        return Caller::Unseen;
    }
    match std::fs::read_to_string(format!("/proc/{pid}/status")) {
        Ok(status) if kill_is_pending(&status) => Caller::Killed,
        Ok(_) => Caller::Alive,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Caller::Missing,
        Err(_) => Caller::Unseen,
    }
}

fn kill_is_pending(status: &str) -> bool {
    let pending = status.lines().filter_map(|line| {
        let set = line.strip_prefix("SigPnd:").or_else(|| line.strip_prefix("ShdPnd:"))?;
        u64::from_str_radix(set.trim(), 16).ok()
    });
    pending.fold(0, |all, set| all | set) & 1 << (libc::SIGKILL - 1) != 0
}

#[cfg(test)]
mod tests {
    use super::{
        ABANDONED_MAX, Caller, EARLY_MAX, Errno, GRACE, LONG, Mode, Outcome, Shape, Ticket, Waiter, Waiting,
        is_due, kill_is_pending, look,
    };
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;

    /// The request of a write that is accepted.
    const DURABLE: u64 = 1000;

    fn waiter(unique: u64) -> Waiter {
        let ticket = Ticket { unique, slot: None };
        Waiter { ticket, pid: 7, mode: Mode::Answer, shape: Shape::Written, abandonment: None }
    }

    /// What is answered while `then` runs.
    fn answered(waiting: &Waiting, caller: Caller, then: impl FnOnce(&mpsc::Receiver<u64>)) {
        let (tell, told) = mpsc::channel();
        std::thread::scope(|scope| {
            let ask = tell.clone();
            let answer = move |waiter: Waiter, told| {
                let written = match told {
                    Ok(Outcome::Written(bytes)) => bytes.into(),
                    told => {
                        assert_eq!(told, Err(Errno::EINTR));
                        0
                    }
                };
                tell.send(waiter.ticket.unique + written).expect("heard");
            };
            scope.spawn(move || {
                waiting.watch(
                    |_| caller,
                    answer,
                    move |request, is_killed| {
                        ask.send(request + 1).expect("heard");
                        (request == DURABLE && is_killed).then_some(Ok(Outcome::Written(100)))
                    },
                )
            });
            then(&told);
            waiting.stop();
        });
    }

    #[test]
    fn a_killed_callers_request_is_answered_once() {
        let waiting = Waiting::default();
        let resent = 1 << 63 | 4;
        answered(&waiting, Caller::Killed, |told| {
            waiting.begin(4, waiter(resent));
            waiting.begin(6, waiter(6));
            waiting.interrupt(4);
            assert_eq!(told.recv(), Ok(resent), "by the number it came with");
            assert!(!waiting.end(4), "it was answered");
            waiting.begin(8, waiter(8));
            let mut late = [told.recv(), told.recv()];
            late.sort_unstable_by_key(|request| request.ok());
            assert_eq!(late, [Ok(6), Ok(8)], "callers that wait for long are checked anyway");
            assert!(!waiting.end(6) && !waiting.end(8));
        });
        assert_eq!(waiting.abandoned.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn a_change_is_interrupted_again_as_long_as_it_waits() {
        let waiting = Waiting::default();
        answered(&waiting, Caller::Killed, |told| {
            waiting.begin(4, Waiter { mode: Mode::Ask, ..waiter(1 << 63 | 4) });
            waiting.interrupt(4);
            assert_eq!([told.recv(), told.recv()], [Ok(5), Ok(5)]);
            assert!(waiting.end(4), "it was not answered");
        });
    }

    #[test]
    fn what_waits_for_a_lock_is_told_of_every_signal_and_answered_by_itself() {
        let waiting = Waiting::default();
        answered(&waiting, Caller::Alive, |told| {
            waiting.begin(4, Waiter { mode: Mode::Tell, ..waiter(4) });
            waiting.interrupt(4);
            assert_eq!(told.recv(), Ok(5));
            assert!(waiting.end(4), "it was not answered");
        });
        assert!(!is_due(Mode::Tell, Caller::Alive, None) && !is_due(Mode::Tell, Caller::Unseen, None));
        assert!(is_due(Mode::Tell, Caller::Killed, None), "also if the signal was told to another engine");
    }

    #[test]
    fn an_accepted_write_is_answered_early_only_if_its_caller_is_killed() {
        let write = || Waiter { mode: Mode::Ask, ..waiter(DURABLE) };
        let waiting = Waiting::default();
        answered(&waiting, Caller::Killed, |told| {
            waiting.begin(DURABLE, write());
            assert_eq!([told.recv(), told.recv()], [Ok(DURABLE + 1), Ok(DURABLE + 100)]);
            assert!(!waiting.end(DURABLE), "it was answered");
        });
        let waiting = Waiting::default();
        answered(&waiting, Caller::Unseen, |told| {
            waiting.begin(DURABLE, write());
            waiting.interrupt(DURABLE);
            assert_eq!([told.recv(), told.recv()], [Ok(DURABLE + 1), Ok(DURABLE + 1)]);
            assert!(waiting.end(DURABLE), "its caller may live, and rely on it");
        });
    }

    #[test]
    fn an_interruption_that_comes_before_its_request_waits_is_kept() {
        let waiting = Waiting::default();
        answered(&waiting, Caller::Killed, |told| {
            waiting.interrupt(2);
            (4..4 + EARLY_MAX as u64 - 1).for_each(|request| waiting.interrupt(request));
            waiting.begin(2, waiter(2));
            assert_eq!(told.recv(), Ok(2));
            assert!(!waiting.end(2));
        });
        (1000..9000).for_each(|request| waiting.interrupt(request));
        assert!(waiting.tables.each().all(|table| table.early.len() == EARLY_MAX));
    }

    #[test]
    fn only_killed_callers_and_long_invisible_ones_are_answered_early() {
        let (any, proof, long_ago) = (Mode::Answer, Mode::IfKilled, Some(Duration::MAX));
        assert!(is_due(any, Caller::Killed, None) && is_due(proof, Caller::Killed, Some(Duration::ZERO)));
        assert!(!is_due(any, Caller::Alive, long_ago));
        assert!(!is_due(any, Caller::Unseen, None) && !is_due(any, Caller::Unseen, Some(GRACE / 2)));
        assert!(is_due(any, Caller::Unseen, Some(GRACE)) && !is_due(proof, Caller::Unseen, long_ago));
    }

    #[test]
    fn only_a_read_of_pages_is_answered_when_its_caller_has_exited() {
        let (waiting, was_seen, (tell, told)) = (Waiting::default(), AtomicBool::new(false), mpsc::channel());
        let pages = |unique| Waiter { mode: Mode::FillsPages, ..waiter(unique) };
        // Asynchronous direct I/O outlives the thread that began it, and a caller that was never seen may be alive.
        waiting.begin(2, waiter(2));
        waiting.begin(4, Waiter { pid: 8, ..pages(4) });
        waiting.begin(6, pages(6));
        let look = |pid| match pid == 7 && !was_seen.swap(true, Ordering::SeqCst) {
            true => Caller::Alive,
            false => Caller::Missing,
        };
        std::thread::sleep(LONG);
        std::thread::scope(|scope| {
            let answer = move |waiter: Waiter, _| tell.send(waiter.ticket.unique).expect("heard");
            scope.spawn(|| waiting.watch(look, answer, |_, _| None));
            assert_eq!(told.recv(), Ok(6));
            waiting.stop();
        });
        assert!(waiting.end(2) && waiting.end(4) && !waiting.end(6));
    }

    #[test]
    fn not_too_many_run_on_without_a_caller() {
        let waiting = Waiting::default();
        let all = ABANDONED_MAX as u64 + 1;
        (0..all).for_each(|request| waiting.begin(request, waiter(request)));
        assert_eq!((0..all).filter(|request| waiting.take(*request, || {})).count(), ABANDONED_MAX);
        assert!(waiting.end(all - 1), "the last one goes on");
        assert!(!waiting.end(0) && waiting.abandoned.load(Ordering::SeqCst) == ABANDONED_MAX - 1);
    }

    #[test]
    fn what_is_pending_is_read_from_the_status() {
        let status = |thread: &str, process: &str| {
            format!("Name:\tx\nSigPnd:\t{thread}\nShdPnd:\t{process}\nSigBlk:\t1\n")
        };
        assert!(kill_is_pending(&status("0000000000000100", "0000000000000000")));
        assert!(kill_is_pending(&status("0000000000000000", "0000000000004100")));
        assert!(!kill_is_pending(&status("0000000000000200", "0000000000000080")));
        assert!(!kill_is_pending(""));
        assert_eq!(
            (look(std::process::id()), look(0), look(u32::MAX)),
            (Caller::Alive, Caller::Unseen, Caller::Missing)
        );
    }
}
