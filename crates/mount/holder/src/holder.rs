//! The holder's event loop: accepts connections, handles messages, and restarts the engine when it dies.
//!
//! The holder has one thread, which waits in poll(2) and never blocks on a peer. Outgoing messages are queued, and a
//! peer that falls too far behind is disconnected.
//!
//! # Invariants
//!
//! - Only one holder uses a socket at a time, which a file lock ensures.
//! - Only one engine serves at a time. The next engine gets the descriptors only after the previous one is dead.
//! - All messages of a dead engine are processed before its death is. So a descriptor that it stored last, or its
//!   announcement of a shutdown, is never lost.
//!
//! # Detecting the engine's death
//!
//! A killed engine may have a thread that is blocked in the kernel until a request on its own mount is answered.
//! Waiting for the process to exit would deadlock, because only the next engine can answer. So the engine holds one
//! end of a socket, and the holder waits for that to close. The blocked threads have their own descriptor tables, and
//! do not keep it open. The process is reaped later.
//!
//! # Shutdown
//!
//! Buffered writes exist only in the arenas, so the holder stays until an engine has flushed them. If it is asked to
//! stop while no engine serves, it first waits for an engine to start. A second request gives up and loses the
//! writes. A holder whose mounts belong to another process instead stays until a standby has a copy of all
//! descriptors, or until an administrator abandons them.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::SocketFlags;

use crate::begin::{HoldError, Options, PEERS_MAX, Start, listen, mount, system};
use crate::engine::{End, Engine, Pause, Program};
use crate::fd_store::{FdStore, Item, Name};
use crate::oom;
use crate::peer::Peer;
use crate::replace::{Next, Trial};
use crate::socket::ReceiveError;
use crate::unmounts::Unmounts;

/// The maximum number of messages read from one peer before the other peers are served.
const TURN: usize = 64;

/// How long to wait for an engine's last thread to exit after its descriptors are closed. That is usually enough.
const LAST_THREAD: Duration = Duration::from_millis(20);

/// How long a handover waits for the engine to exit, and for a standby that no writes depend on.
const HANDOVER: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 85_000 });

/// A peer ID that is never assigned.
const NO_PEER: u64 = 0;

/// The reason why the holder stopped.
#[derive(Clone, Debug)]
pub enum Ended {
    /// The engine shut down cleanly: all volumes are unmounted and all data is stored.
    Done,
    /// The engine failed permanently, for the given reason. Any remaining mounts return errors.
    Failed(String),
    /// Another holder has taken over.
    Succeeded,
    /// The holder was asked to abandon its mounts, or twice to stop, while no engine was serving. Any remaining mounts return errors.
    GivenUp,
    /// The holder was asked to stop, and its engine has ended. A standby has all descriptors, unless no mount was served.
    HandedOver,
    /// The engine was upgraded to the executable at this path. The caller must at once exec that executable and
    /// [hold] the returned descriptors. The engine reconnects to the same socket.
    Renews(PathBuf, FdStore),
}

/// Runs a holder: creates the mounts, keeps their descriptors open, and keeps an engine running until it shuts down.
///
/// Each byte read from `stop` sends SIGTERM to the engine. If the engine is not serving yet, the signal is delayed
/// until it is. Two such bytes while no engine serves stop the holder.
///
/// Call this in a small, single-threaded process that has no file open on the mounts. The process lives as long as
/// the mounts do, and must spawn engines while the mounts are not being served.
pub fn hold(options: Options, stop: BorrowedFd<'_>) -> Result<Ended, HoldError> {
    let adj = oom::spare_this_process();
    tracing::debug!(oom_score_adj = adj, "the holder is starting");
    if oom::is_ended_with_others() {
        tracing::warn!(
            "memory.oom.group is 1 in this cgroup: an OOM kill of the engine would also kill the holder \
             and lose buffered writes"
        );
    }
    run(options, Holder::new, stop)
}

pub(crate) fn run(
    options: Options,
    new: fn(Options) -> Result<Holder, HoldError>,
    stop: BorrowedFd<'_>,
) -> Result<Ended, HoldError> {
    let socket = options.socket.clone();
    let (listener, right) = listen(&socket)?;
    let mut holder = new(options);
    let ended = match &mut holder {
        Ok(holder) => holder.run(&listener, stop),
        Err(_) => Ok(Ended::Done),
    };
    // Remove the socket file before the peers see the hang-up, because a successor then binds the same path.
    if let Err(error) = std::fs::remove_file(&socket) {
        tracing::debug!(socket = %socket.display(), %error, "cannot remove the socket file");
    }
    drop(right);
    holder.and(ended)
}

pub(crate) struct Holder {
    pub(crate) program: Program,
    pub(crate) kept: FdStore,
    pub(crate) peers: BTreeMap<u64, Peer>,
    next_peer: u64,
    pub(crate) engine: Option<Engine>,
    /// The peer ID of the engine's connection.
    pub(crate) engine_peer: Option<u64>,
    /// Dead engines that cannot be reaped yet, because one of their threads is blocked in the kernel.
    ending: Vec<Engine>,
    pub(crate) starts: u64,
    /// When to start the next engine. Set only while no engine runs.
    due: Option<Instant>,
    pub(crate) pause: Pause,
    /// During an upgrade: the new engine, while the old engine is still alive.
    pub(crate) next: Option<Next>,
    /// During an upgrade: the rollback state, from the old engine's death until the new engine serves.
    pub(crate) trial: Option<Trial>,
    /// While the holder waits to adopt an engine: the deadline for that engine to connect.
    pub(crate) empty_until: Option<Instant>,
    /// An engine that is being adopted: its peer ID, and the descriptors that it has sent so far.
    pub(crate) giver: Option<(u64, FdStore)>,
    /// Set once the engine has announced its shutdown. The inner value is the reason, if it failed.
    pub(crate) bye: Option<Option<String>>,
    pub(crate) stopping: bool,
    /// Whether a stop was requested while no engine was serving.
    pub(crate) stopping_idle: bool,
    pub(crate) succeeded: bool,
    pub(crate) abandoned: bool,
    /// Whether this holder starts engines. A standby does not, and leaves that to its successor.
    pub(crate) starts_engines: bool,
    hands_over: bool,
    /// Whether the last engine has exited and the holder only waits for a standby to receive all descriptors.
    leaving: bool,
    /// The end of [`HANDOVER`], once one has begun.
    leave_by: Option<Instant>,
    /// Whether the holder returns after an engine upgrade (`renews`), and whether the upgraded engine now serves
    /// (`renewing`).
    pub(crate) renews: bool,
    pub(crate) renewing: bool,
    upgrade: Arc<AtomicBool>,
    pub(crate) adopted: fn(),
    /// Whether the other end of the `stop` descriptor is still open.
    told: bool,
    unmounts: Unmounts,
}

impl Holder {
    /// Creates a holder that keeps descriptors open but starts no engine.
    pub(crate) fn passive(options: Options) -> Result<Holder, HoldError> {
        Ok(Holder { starts_engines: false, due: None, ..Holder::new(options)? })
    }

    fn new(options: Options) -> Result<Holder, HoldError> {
        fuse_mount::outlast_namespace();
        let (mut kept, mut empty_until) = (FdStore::default(), None);
        match options.start {
            Start::Mount(plans) => mount(&plans, &mut kept)?,
            Start::Adopt(patience) => empty_until = Some(Instant::now() + patience),
            Start::Resume(all) => kept = all,
        }
        for (name, descriptor) in options.items {
            let item = Item { mount: 0, name, descriptor: Arc::new(descriptor) };
            kept.put(item).map_err(|error| HoldError::Start(error.to_string()))?;
        }
        let engine = watch(&kept);
        let due = (engine.is_none() && empty_until.is_none()).then(Instant::now);
        Ok(Holder {
            program: Program { path: options.program, arguments: options.arguments },
            kept,
            peers: BTreeMap::new(),
            next_peer: 1,
            engine,
            engine_peer: None,
            ending: Vec::new(),
            starts: 0,
            due,
            pause: Pause::default(),
            next: None,
            trial: None,
            empty_until,
            giver: None,
            bye: None,
            stopping: false,
            stopping_idle: false,
            succeeded: false,
            abandoned: false,
            starts_engines: true,
            hands_over: options.hands_over,
            leaving: false,
            leave_by: None,
            renews: options.renews,
            renewing: false,
            upgrade: options.upgrade,
            adopted: options.adopted,
            told: true,
            unmounts: Unmounts::new(),
        })
    }

    fn run(&mut self, listener: &OwnedFd, stop: BorrowedFd<'_>) -> Result<Ended, HoldError> {
        loop {
            if self.due.is_some_and(|due| due <= Instant::now()) {
                self.start_engine();
            }
            // Check this before waiting, because a standby that is up to date causes no further event.
            if self.leaving && self.is_followed() {
                tracing::info!("handed the mounts over to another standby");
                return Ok(Ended::HandedOver);
            }
            if self.safe_exit().is_some_and(|at| at <= Instant::now()) {
                tracing::warn!(
                    "the handover has timed out; exiting, because no buffered writes depend on this process"
                );
                self.engine.iter().for_each(Engine::kill);
                return Ok(Ended::HandedOver);
            }
            self.unmounts.check(&self.kept, self.engine.as_ref().is_some_and(|engine| engine.serves));
            let happened = self.wait(listener, stop)?;
            // Process the engine's messages before its death. They may store a descriptor or announce a shutdown.
            for id in happened.peers {
                self.hear(id, TURN);
            }
            if self.succeeded {
                tracing::info!("another holder has taken over");
                return Ok(Ended::Succeeded);
            }
            if self.abandoned {
                tracing::warn!("abandoned the mounts on request; their buffered writes are lost");
                return Ok(Ended::GivenUp);
            }
            if self.renewing {
                return Ok(Ended::Renews(self.program.path.clone(), self.kept.clone()));
            }
            if let Some(next) = &self.next
                && (happened.next_death || next.until <= Instant::now())
            {
                self.abort_upgrade("it did not connect to the holder; the old engine keeps serving");
            }
            if happened.death
                && let Some(ended) = self.bury()
            {
                return Ok(ended);
            }
            if happened.stop
                && let Some(ended) = self.stop(stop)
            {
                return Ok(ended);
            }
            if happened.new_connection {
                self.welcome(listener);
            }
            if self.giver.is_none() && self.empty_until.is_some_and(|end| end <= Instant::now()) {
                return Err(HoldError::NoPeer);
            }
        }
    }

    fn wait(&self, listener: &OwnedFd, stop: BorrowedFd<'_>) -> Result<Happened, HoldError> {
        // Do not poll `stop` after it has hung up, because it would always be ready.
        let stop = if self.told { stop } else { listener.as_fd() };
        let mut watched = vec![PollFd::new(listener, PollFlags::IN), PollFd::new(&stop, PollFlags::IN)];
        for peer in self.peers.values() {
            let mut events = PollFlags::IN;
            events.set(PollFlags::OUT, peer.has_queued_messages());
            watched.push(PollFd::from_borrowed_fd(peer.socket(), events));
        }
        if let Some(engine) = &self.engine {
            watched.push(PollFd::new(engine.life.as_ref(), PollFlags::IN));
        }
        let next_at = watched.len();
        if let Some(next) = &self.next {
            watched.push(PollFd::new(next.engine.life.as_ref(), PollFlags::IN));
        }
        let empty_until = self.empty_until.filter(|_| self.giver.is_none());
        let next_until = self.next.as_ref().map(|next| next.until);
        let until = [empty_until, self.due, next_until, self.safe_exit(), self.unmounts.due(&self.kept)]
            .into_iter()
            .flatten()
            .min();
        let timeout = until.map(|until| {
            // Round up, because waking too early would make the loop spin.
            let rest = until.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
            Timespec { tv_sec: rest.as_secs() as i64, tv_nsec: rest.subsec_nanos().into() }
        });
        match poll(&mut watched, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(system("poll(2)")(error)),
        }
        let happened: Vec<bool> = watched.iter().map(|fd| !fd.revents().is_empty()).collect();
        let peers = self.peers.keys().zip(&happened[2..]).filter(|(_, it)| **it).map(|(id, _)| *id).collect();
        let death = self.engine.is_some() && happened[next_at - 1];
        let next_death = happened.get(next_at) == Some(&true);
        Ok(Happened { new_connection: happened[0], stop: happened[1] && self.told, peers, death, next_death })
    }

    fn start_engine(&mut self) {
        self.due = None;
        self.starts += 1;
        let start = self.starts;
        match Engine::start(&self.program) {
            Ok((engine, socket)) => {
                let program = self.program.path.display();
                // The first start is not logged: that engine either serves or reports its own error.
                if start > 1 {
                    tracing::info!(start, %program, pid = engine.pid, "started an engine");
                }
                let engine_peer = self.add(Peer::new(socket));
                self.seat(engine, engine_peer);
            }
            Err(error) => {
                let pause = self.pause.next(false, true, Duration::ZERO);
                let program = self.program.path.display();
                tracing::error!(start, %program, %error, ?pause, "cannot start the engine; retrying");
                self.due = Some(Instant::now() + pause);
            }
        }
    }

    /// Makes `engine` the current engine, with `engine_peer` as the peer ID of its connection.
    pub(crate) fn seat(&mut self, engine: Engine, engine_peer: u64) {
        self.keep(Name::life(), Arc::clone(&engine.life));
        self.keep(Name::engine(), Arc::clone(&engine.process));
        (self.engine, self.engine_peer) = (Some(engine), Some(engine_peer));
    }

    pub(crate) fn add(&mut self, peer: Peer) -> u64 {
        let id = self.next_peer;
        self.next_peer += 1;
        self.peers.insert(id, peer);
        id
    }

    /// Handles the engine's death. Returns the holder's result if it should stop too.
    fn bury(&mut self) -> Option<Ended> {
        if let Some(engine_peer) = self.engine_peer {
            // Read all remaining messages. This ends, because a dead engine sends no more.
            self.hear(engine_peer, usize::MAX);
            self.peers.remove(&engine_peer);
            self.engine_peer = None;
        }
        let engine = self.engine.take()?;
        let (pid, served, lived) = (engine.pid, engine.serves, engine.started.elapsed());
        let end = self.end(engine);
        if let Some(last) = self.bye.take() {
            tracing::debug!(pid, %end, "the engine exited");
            self.abort_upgrade("the old engine has shut down");
            return Some(last.map_or(Ended::Done, Ended::Failed));
        }
        if self.promote_next() {
            return None;
        }
        self.abort_upgrade("the old engine died during the upgrade");
        if self.stopping && self.hands_over {
            self.leave();
            return None;
        }
        let failed_trial = self.trial.is_some();
        self.end_trial(false);
        let pause = match failed_trial {
            true => Duration::ZERO,
            false => self.pause.next(served, end.is_own_failure(), lived),
        };
        tracing::warn!(pid, %end, served, ?lived, ?pause, "the engine died; restarting it");
        // Requeue the pending requests, so that their callers can be killed while no engine serves. The next engine
        // asks for a resend again.
        for (mount, device) in self.kept.devices() {
            if let Err(error) = fuse_mount::ask_for_resend(device.as_fd()) {
                tracing::debug!(dir = %mount.place.dir.display(), %error, "cannot ask the kernel to resend pending requests");
            }
        }
        self.due = self.starts_engines.then(|| Instant::now() + pause);
        None
    }

    /// Stops starting engines, and waits for a standby to take over the descriptors.
    fn leave(&mut self) {
        (self.leaving, self.due) = (true, None);
        if !self.is_followed() {
            tracing::warn!(
                "waiting for another standby to take over the mounts; they will be lost if this process is killed first"
            );
        }
    }

    /// Whether no engine runs, and this holder will start none.
    pub(crate) fn waits_for_successor(&self) -> bool {
        self.engine.is_none() && (self.leaving || !self.starts_engines)
    }

    /// When an unfinished handover ends all the same. Never while this process may have the only copy of accepted writes.
    fn safe_exit(&self) -> Option<Instant> {
        self.leave_by.filter(|_| self.is_followed() || !self.has_accepted())
    }

    /// Whether a standby has been sent the whole descriptor store and all changes.
    fn is_followed(&self) -> bool {
        self.peers.values().any(|peer| peer.follows && !peer.has_queued_messages())
    }

    /// Reaps an engine that has died or was killed. If one of its threads is still blocked in the kernel, a later
    /// call reaps it.
    pub(crate) fn end(&mut self, engine: Engine) -> End {
        self.ending.retain(|engine| engine.end(Duration::ZERO).is_none());
        engine.end(LAST_THREAD).unwrap_or_else(|| {
            self.ending.push(engine);
            End::Unknown
        })
    }

    /// Whether an engine has stored a descriptor for a mount. From then on, applications may have written to the
    /// mounts.
    fn has_accepted(&self) -> bool {
        let own = [Name::device(), Name::sync_device()];
        self.kept.names().any(|(mount, name)| mount != 0 && own.iter().all(|own| name != own.as_str()))
    }

    fn stop(&mut self, stop: BorrowedFd<'_>) -> Option<Ended> {
        let mut signals = [0; 64];
        let count = match rustix::io::read(stop, &mut signals) {
            Ok(count) => count,
            Err(Errno::AGAIN | Errno::INTR) => return None,
            Err(_) => 0,
        };
        self.told = count > 0;
        let upgrades = usize::from(count > 0 && self.upgrade.swap(false, Ordering::AcqRel));
        if upgrades > 0
            && let Err(why) = self.replace(NO_PEER, self.program.path.clone())
        {
            tracing::error!(why, "cannot start the engine upgrade");
        }
        for _ in upgrades..count {
            self.stopping = true;
            if self.hands_over {
                self.leave_by.get_or_insert(Instant::now() + HANDOVER);
            }
            match &self.engine {
                Some(engine) if engine.serves => engine.ask_to_end(),
                None if self.hands_over => self.leave(),
                Some(_) if self.hands_over => {}
                // The engine has accepted no writes yet and its startup may never finish, so stop it now.
                Some(engine) if !self.has_accepted() => engine.ask_to_end(),
                _ if !std::mem::replace(&mut self.stopping_idle, true) => {
                    tracing::info!(
                        "shutdown is delayed until an engine has started and flushed the buffered writes"
                    );
                    self.due = self.due.map(|_| Instant::now());
                }
                _ => {
                    // An engine with buffered writes ignores SIGTERM until it has started.
                    self.engine.iter().for_each(Engine::kill);
                    tracing::error!(
                        "received a second stop signal while no engine was serving; buffered writes are lost"
                    );
                    return Some(Ended::GivenUp);
                }
            }
        }
        None
    }

    fn welcome(&mut self, listener: &OwnedFd) {
        let Ok(socket) = rustix::net::accept_with(listener, SocketFlags::CLOEXEC) else { return };
        let mut peer = Peer::new(socket);
        if self.peers.len() >= PEERS_MAX {
            peer.refuse("too many connections");
            let _ = peer.flush(); // The connection is closed in any case.
            return;
        }
        self.add(peer);
    }

    fn hear(&mut self, id: u64, most: usize) {
        for _ in 0..most {
            let Some(peer) = self.peers.get_mut(&id) else { return };
            if peer.ends {
                break;
            }
            match peer.hear() {
                Ok((message, descriptor)) => self.answer(id, message, descriptor.map(Arc::new)),
                Err(ReceiveError::System(Errno::AGAIN)) => break,
                Err(ReceiveError::Bad(bad)) => {
                    tracing::warn!(%bad, "rejected a message");
                    peer.refuse(bad);
                    peer.ends = true;
                }
                Err(ReceiveError::Closed | ReceiveError::System(_)) => return self.disconnect(id),
            }
        }
        if self.peers.get_mut(&id).is_some_and(|peer| peer.flush().is_err()) {
            self.disconnect(id);
        }
    }

    fn disconnect(&mut self, id: u64) {
        self.peers.remove(&id);
        if self.gives(id) {
            tracing::warn!("an engine disconnected before it had sent all its descriptors");
            self.giver = None;
        }
    }
}

/// Returns the engine whose process descriptors are in `kept`, if there is one.
pub(crate) fn watch(kept: &FdStore) -> Option<Engine> {
    Some(Engine::watch(Arc::clone(kept.find(0, Name::engine())?), Arc::clone(kept.find(0, Name::life())?)))
}

/// The events that one call of poll(2) reported.
struct Happened {
    new_connection: bool,
    stop: bool,
    peers: Vec<u64>,
    death: bool,
    next_death: bool,
}

#[cfg(test)]
#[path = "handover_tests.rs"]
mod tests;
