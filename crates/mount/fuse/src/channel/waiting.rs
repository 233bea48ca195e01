//! Interrupted requests: releases callers that are killed while their request waits.
//!
//! When a caller receives a signal, the kernel sends one FUSE_INTERRUPT and keeps waiting for the reply. Even a
//! killed process cannot exit until that reply comes. But a caller that survives the signal must notice nothing, as
//! on a local disk: programs do not expect `EINTR` from stat(2). So a request is answered early with `EINTR` only if
//! both of these hold:
//!
//! - It has no effect that the caller could miss. This covers lookups, reads, opens, listings and syncs. The
//!   operation keeps running, and any lookup references and open files that it produces are released.
//! - SIGKILL is pending for the caller, according to /proc. The kernel turns any fatal signal without a core dump
//!   into SIGKILL.
//!
//! # Special cases
//!
//! - An O_DIRECT read sends no FUSE_INTERRUPT, because the kernel issues it on the caller's behalf. So the callers of
//!   all requests that wait for long are checked, interrupted or not.
//! - A caller in an invisible PID namespace cannot be checked. It is answered [`GRACE`] after the interrupt, whatever
//!   the signal was. Syncs are excluded, because their reply may carry a write-back error.
//! - The killed caller of a page cache read exits at once, and leaves the request behind. The request is answered
//!   once a caller that was seen alive no longer exists. Other programs that wait for those pages then read them
//!   again. Any read that is answered early also stops waiting for its data.
//! - A modification is passed to [`vfs::Filesystem::interrupt`], because only the filesystem knows whether it has
//!   started and what its result is.
//! - A wait for a file lock is passed there on every signal, because fcntl(2) and flock(2) are documented to be
//!   interruptible.
//! - Closing a file always runs to completion, but need not wait until the file is durable. On a shared mount, `server::dying` answers
//!   the close or lock call of a dying caller earlier.
//! - A write of dirty pages runs to completion too: it names whichever thread started the write-back, and the kernel drops
//!   the data if it fails.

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

/// How often callers are checked while any request waits.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A caller that sent no interrupt is checked once its request has waited this long.
const LONG: Duration = Duration::from_millis(300);

/// Callers that wait for a file lock are checked only in every `SELDOM`-th round, unless they were interrupted.
const SELDOM: u64 = 20;

/// How long an interrupted request continues before it is answered, if its caller cannot be checked.
const GRACE: Duration = Duration::from_millis(500);

/// The maximum number of operations that keep running after an early reply. Beyond that, killed callers must wait.
const ABANDONED_MAX: usize = 1024;

/// How many interrupts each shard remembers for requests that are not waiting yet, because another thread has only
/// just read them.
const EARLY_MAX: usize = 64;

/// The state of a calling thread, according to /proc.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// SIGKILL is pending.
    Killed,
    /// The thread exists, and no SIGKILL is pending.
    Alive,
    /// No such thread exists here. It has exited, or belongs to another pid namespace.
    Missing,
    /// The state is unknown, because the request has no PID or /proc cannot be read.
    Unseen,
}

/// How a waiting request is handled when its caller is killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    /// Reply with `EINTR`.
    Answer,
    /// Reply with `EINTR`, also if the caller has already exited. For reads that fill the page cache.
    FillsPages,
    /// Reply with `EINTR`, but only if SIGKILL is known to be pending.
    IfKilled,
    /// Notify the filesystem, which decides whether there is a reply yet.
    Ask,
    /// Notify the filesystem of every signal at once. The operation ends itself, and its caller expects `EINTR`.
    Tell,
}

/// A waiting request that may be answered early.
#[derive(Clone)]
pub(super) struct Waiter {
    pub(super) ticket: Ticket,
    /// The ID of the calling thread, or 0 if it is not visible.
    pub(super) pid: u32,
    pub(super) mode: Mode,
    /// The format of the request's reply.
    pub(super) shape: Shape,
    /// Cancels the read once it has been answered early.
    pub(super) abandonment: Option<Arc<Abandonment>>,
}

#[derive(Clone)]
struct Wait {
    waiter: Waiter,
    since: Instant,
    interrupted: Option<Instant>,
    /// Whether this is a page cache read whose caller was once seen alive.
    was_seen: bool,
}

#[derive(Default)]
struct Table {
    /// The waiting requests, by request ID without the resend bit.
    waits: HashMap<u64, Wait>,
    early: VecDeque<u64>,
}

/// The flags that wake or stop the watcher thread.
#[derive(Default)]
struct Signal {
    is_woken: bool,
    is_over: bool,
}

/// The waiting requests of one connection.
#[derive(Default)]
pub(super) struct Waiting {
    tables: Shards<Table>,
    abandoned: AtomicUsize,
    /// Whether the watcher thread is asleep until a request starts to wait.
    is_idle: AtomicBool,
    signal: Mutex<Signal>,
    changed: Condvar,
}

impl Waiting {
    fn wake(&self) {
        self.signal.lock().is_woken = true;
        self.changed.notify_one();
    }

    /// Registers a request that has started to wait.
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

    /// Unregisters a request whose operation has finished. Returns `false` if it was already answered early.
    pub(super) fn end(&self, request: u64) -> bool {
        let waited = self.tables.of(request).waits.remove(&request).is_some();
        if !waited {
            // Avoid an underflow in case the kernel ever sends a request twice to the same engine.
            _ = self.abandoned.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |count| count.checked_sub(1));
        }
        waited
    }

    /// Handles a FUSE_INTERRUPT, which says that the caller of `request` has received a signal.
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

    /// Stops the watcher thread, because the connection has ended.
    pub(super) fn stop(&self) {
        self.signal.lock().is_over = true;
        self.changed.notify_one();
    }

    /// Sleeps until the next check of the callers is due. Returns `false` once the connection has ended.
    fn pause(&self) -> bool {
        // Set the flag before checking, so that a request that the check misses sees the flag and wakes this thread.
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

    /// Runs the watcher loop until the connection ends. `look` returns the state of a caller, and `answer` sends an
    /// early reply. For modifications and lock waits, `ask` gets the request ID and whether the caller is known to be
    /// killed, and returns the early reply if there is one. `hurry` starts a request that waits for the volume's
    /// limits, and returns whether it was one.
    pub(super) fn watch(
        &self,
        look: impl Fn(u32) -> Caller,
        answer: impl Fn(Waiter, Result<Outcome, Errno>),
        ask: impl Fn(u64, bool) -> Option<Result<Outcome, Errno>>,
        hurry: impl Fn(u64) -> bool,
    ) {
        let mut round = 0_u64;
        while self.pause() {
            round += 1;
            // Check lock waiters rarely, because many may wait for hours and the kernel reports their signals anyway.
            // They must still be checked, because the interrupt may have gone to an engine that has since died.
            let has_turn = |mode| mode != Mode::Tell || round.is_multiple_of(SELDOM);
            let suspect = |wait: &Wait| {
                wait.interrupted.is_some() || (has_turn(wait.waiter.mode) && wait.since.elapsed() >= LONG)
            };
            let mut suspects: Vec<(u64, Wait)> = Vec::new();
            for table in self.tables.each() {
                let found = table.waits.iter().filter(|(_, wait)| suspect(wait));
                suspects.extend(found.map(|(request, wait)| (*request, wait.clone())));
            }
            // Look up each caller only once. A caller with a deep queue has thousands of requests.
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
                // The caller may have survived its signal, and a limit must not make its call fail.
                if !has_exited && caller != Caller::Killed && hurry(request) {
                    let now = Some(Instant::now());
                    self.tables.of(request).waits.entry(request).and_modify(|wait| wait.interrupted = now);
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

    /// Calls `answer` if the request still waits and the limit on abandoned operations allows it. [`Waiting::end`]
    /// blocks meanwhile, because the record that the request was run must be kept until the reply is sent.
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

/// Whether a request should be answered early or passed to the filesystem now. `interrupted` is the time since its
/// interrupt, if there was one.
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

/// Reads the state of a thread from /proc; see proc_pid_status(5).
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

    /// The request ID of a write that the mock filesystem has already accepted.
    const DURABLE: u64 = 1000;

    fn waiter(unique: u64) -> Waiter {
        let ticket = Ticket { unique, slot: None };
        Waiter { ticket, pid: 7, mode: Mode::Answer, shape: Shape::Written, abandonment: None }
    }

    /// Runs the watcher while `then` runs. `then` receives the IDs of the answered requests, and ID + 1 for each call
    /// to the filesystem.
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
                    |_| false,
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
        // Asynchronous direct I/O can outlive the thread that submitted it, and a caller that was never seen may
        // still be alive.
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
            scope.spawn(|| waiting.watch(look, answer, |_, _| None, |_| false));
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
