//! The holder's event loop: connections, deaths of engines, messages.
//!
//! One thread, and nothing in it waits but poll(2): a peer that does not listen is let go, an engine that does not end
//! is waited for beside everything else.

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

/// Messages of one peer before the others have their turn.
const TURN: usize = 64;

/// How long an engine's last thread usually needs at most after its files are closed.
const LAST_THREAD: Duration = Duration::from_millis(20);

/// No peer has this number.
const NO_PEER: u64 = 0;

/// How it ended.
#[derive(Clone, Debug)]
pub enum Ended {
    /// The engine had served to the end: all is unmounted and stored.
    Done,
    /// The engine gave up, and why. What is still mounted answers errors.
    Failed(String),
    /// Another holder has taken its place.
    Succeeded,
    /// It was told twice to stop while no engine served. What is still mounted answers errors.
    GivenUp,
    /// It was told to stop, its engine has ended after it stored everything, and another standby has all that was kept.
    HandedOver,
    /// A newer engine serves, of this program, and the descriptors are here: the caller [holds](hold) them at once,
    /// as that program. The engine comes to the same socket.
    Renews(PathBuf, FdStore),
}

/// Mounts, keeps, and has it served until the engine says that it is done.
///
/// Each byte that can be read from `stop` asks the engine to end, with SIGTERM; one that does not serve is asked as
/// soon as it does; twice while none serves ends the holder. To be called in a process with one thread and few pages,
/// that has no file of the mounts open: it runs for as long as the mounts do, and starts processes while no engine
/// serves.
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
    // Before the connected peers see the end: a successor listens there then.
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
    /// Which peer the engine is.
    pub(crate) voice: Option<u64>,
    /// Dead but for a thread.
    ending: Vec<Engine>,
    pub(crate) starts: u64,
    /// When the next engine is due, while there is none.
    due: Option<Instant>,
    pub(crate) pause: Pause,
    /// A newer engine, before it has the place of the one that serves.
    pub(crate) next: Option<Next>,
    /// The same, from then on until it serves.
    pub(crate) trial: Option<Trial>,
    /// Nothing is kept yet: until then an engine may come that gives all.
    pub(crate) empty_until: Option<Instant>,
    /// An engine that another holder has started, and what it gave so far.
    pub(crate) giver: Option<(u64, FdStore)>,
    /// The engine's last word.
    pub(crate) bye: Option<Option<String>>,
    pub(crate) stopping: bool,
    /// Told to stop while none served.
    pub(crate) stopping_idle: bool,
    pub(crate) succeeded: bool,
    /// Without it a successor is waited for, which starts them.
    pub(crate) starts_engines: bool,
    hands_over: bool,
    /// The last engine has ended, and another standby is to have everything.
    leaving: bool,
    /// Whether a newer engine is this one's end, and whether it serves.
    pub(crate) renews: bool,
    pub(crate) renewing: bool,
    upgrade: Arc<AtomicBool>,
    pub(crate) adopted: fn(),
    /// The other end of `stop` is still open.
    told: bool,
}

impl Holder {
    /// One that keeps, and leaves it to a successor to have it served.
    pub(crate) fn passive(options: Options) -> Result<Holder, HoldError> {
        Ok(Holder { starts_engines: false, due: None, ..Holder::new(options)? })
    }

    fn new(options: Options) -> Result<Holder, HoldError> {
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
            voice: None,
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
            starts_engines: true,
            hands_over: options.hands_over,
            leaving: false,
            renews: options.renews,
            renewing: false,
            upgrade: options.upgrade,
            adopted: options.adopted,
            told: true,
        })
    }

    fn run(&mut self, listener: &OwnedFd, stop: BorrowedFd<'_>) -> Result<Ended, HoldError> {
        loop {
            if self.due.is_some_and(|due| due <= Instant::now()) {
                self.start_engine();
            }
            // Before the wait: a standby that has everything already says nothing more.
            if self.leaving && self.is_followed() {
                tracing::info!("handed the mounts over to another standby");
                return Ok(Ended::HandedOver);
            }
            let happened = self.wait(listener, stop)?;
            // What an engine has said is heard before its death: a descriptor that it put, its last word.
            for id in happened.peers {
                self.hear(id, TURN);
            }
            if self.succeeded {
                tracing::info!("another holder has taken over");
                return Ok(Ended::Succeeded);
            }
            if self.renewing {
                return Ok(Ended::Renews(self.program.path.clone(), self.kept.clone()));
            }
            if let Some(next) = &self.next
                && (happened.next_death || next.until <= Instant::now())
            {
                self.give_next_up("it did not connect to the holder; the old engine keeps serving");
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
            if happened.comer {
                self.welcome(listener);
            }
            if self.giver.is_none() && self.empty_until.is_some_and(|end| end <= Instant::now()) {
                return Err(HoldError::NoPeer);
            }
        }
    }

    fn wait(&self, listener: &OwnedFd, stop: BorrowedFd<'_>) -> Result<Happened, HoldError> {
        // One that hung up would say so again and again.
        let stop = if self.told { stop } else { listener.as_fd() };
        let mut watched = vec![PollFd::new(listener, PollFlags::IN), PollFd::new(&stop, PollFlags::IN)];
        for peer in self.peers.values() {
            let mut events = PollFlags::IN;
            events.set(PollFlags::OUT, peer.has_more_to_hear());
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
        let until = [empty_until, self.due, next_until].into_iter().flatten().min();
        let timeout = until.map(|until| {
            // A little later rather than a little too early, which would be in a circle.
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
        Ok(Happened { comer: happened[0], stop: happened[1] && self.told, peers, death, next_death })
    }

    fn start_engine(&mut self) {
        self.due = None;
        self.starts += 1;
        let start = self.starts;
        match Engine::start(&self.program) {
            Ok((engine, socket)) => {
                let program = self.program.path.display();
                // The first one serves, or says itself why not.
                if start > 1 {
                    tracing::info!(start, %program, pid = engine.pid, "started an engine");
                }
                let voice = self.add(Peer::new(socket));
                self.seat(engine, voice);
            }
            Err(error) => {
                let pause = self.pause.next(false, true, Duration::ZERO);
                let program = self.program.path.display();
                tracing::error!(start, %program, %error, ?pause, "cannot start the engine; retrying");
                self.due = Some(Instant::now() + pause);
            }
        }
    }

    /// This engine, whose connection is `voice`, is the one now.
    pub(crate) fn seat(&mut self, engine: Engine, voice: u64) {
        self.keep(Name::life(), Arc::clone(&engine.life));
        self.keep(Name::engine(), Arc::clone(&engine.process));
        (self.engine, self.voice) = (Some(engine), Some(voice));
    }

    pub(crate) fn add(&mut self, peer: Peer) -> u64 {
        let id = self.next_peer;
        self.next_peer += 1;
        self.peers.insert(id, peer);
        id
    }

    /// The engine is dead, with all its threads.
    fn bury(&mut self) -> Option<Ended> {
        if let Some(voice) = self.voice {
            // To its end: nothing is added to it any more.
            self.hear(voice, usize::MAX);
            self.peers.remove(&voice);
            self.voice = None;
        }
        let engine = self.engine.take()?;
        let (pid, served, lived) = (engine.pid, engine.serves, engine.started.elapsed());
        let end = self.end(engine);
        if let Some(last) = self.bye.take() {
            tracing::debug!(pid, %end, "the engine exited");
            self.give_next_up("the old engine has shut down");
            return Some(last.map_or(Ended::Done, Ended::Failed));
        }
        if self.promote_next() {
            return None;
        }
        self.give_next_up("the old engine died during the upgrade");
        if self.stopping && self.hands_over {
            self.leave();
            return None;
        }
        let failed_trial = self.trial.is_some();
        self.end_trial(false);
        let pause = match failed_trial {
            true => Duration::ZERO,
            false => self.pause.next(served, end.is_its_own(), lived),
        };
        tracing::warn!(pid, %end, served, ?lived, ?pause, "the engine died; restarting it");
        // So that callers of its requests can be killed while no engine serves. The next engine asks once more.
        for (mount, device) in self.kept.devices() {
            if let Err(error) = fuse_mount::ask_for_resend(device.as_fd()) {
                tracing::debug!(dir = %mount.place.dir.display(), %error, "cannot ask the kernel to resend pending requests");
            }
        }
        self.due = self.starts_engines.then(|| Instant::now() + pause);
        None
    }

    /// No engine is started any more; what is kept waits for another standby.
    fn leave(&mut self) {
        (self.leaving, self.due) = (true, None);
        if !self.is_followed() {
            tracing::warn!(
                "waiting for another standby to take over the mounts; they will be lost if none does"
            );
        }
    }

    /// Whether another standby has been told everything.
    fn is_followed(&self) -> bool {
        self.peers.values().any(|peer| peer.follows && !peer.has_more_to_hear())
    }

    /// How an engine ended that is dead or killed. One that waits in the kernel has the parent that it needs until later.
    pub(crate) fn end(&mut self, engine: Engine) -> End {
        self.ending.retain(|engine| engine.end(Duration::ZERO).is_none());
        engine.end(LAST_THREAD).unwrap_or_else(|| {
            self.ending.push(engine);
            End::Unknown
        })
    }

    /// Whether an engine has left something with what is kept: from then on applications may have used the mounts.
    fn has_accepted(&self) -> bool {
        let device = Name::device();
        self.kept.names().any(|(mount, name)| mount != 0 && name != device.as_str())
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
            match &self.engine {
                Some(engine) if engine.serves => engine.ask_to_end(),
                None if self.hands_over => self.leave(),
                Some(_) if self.hands_over => {}
                // It may wait for something that never comes, and has nothing to lose.
                Some(engine) if !self.has_accepted() => engine.ask_to_end(),
                _ if !std::mem::replace(&mut self.stopping_idle, true) => {
                    tracing::info!(
                        "shutdown is delayed until an engine has started and flushed the buffered writes"
                    );
                    self.due = self.due.map(|_| Instant::now());
                }
                _ => {
                    if let Some(engine) = &self.engine {
                        engine.ask_to_end();
                    }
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
            let _ = peer.flush(); // it is let go in any case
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
                Err(ReceiveError::Closed | ReceiveError::System(_)) => return self.let_go(id),
            }
        }
        if self.peers.get_mut(&id).is_some_and(|peer| peer.flush().is_err()) {
            self.let_go(id);
        }
    }

    fn let_go(&mut self, id: u64) {
        self.peers.remove(&id);
        if self.gives(id) {
            tracing::warn!("an engine disconnected before it had sent all its descriptors");
            self.giver = None;
        }
    }
}

/// The engine that serves what is kept.
pub(crate) fn watch(kept: &FdStore) -> Option<Engine> {
    Some(Engine::watch(Arc::clone(kept.find(0, Name::engine())?), Arc::clone(kept.find(0, Name::life())?)))
}

/// What poll(2) saw.
struct Happened {
    comer: bool,
    stop: bool,
    peers: Vec<u64>,
    death: bool,
    next_death: bool,
}
