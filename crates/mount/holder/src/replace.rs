//! Live upgrade: replaces the serving engine with an engine of another executable.
//!
//! To the kernel and to the stored state, an upgrade is an ordinary engine failover. So nothing has to be flushed
//! first. The steps are ordered so that a bad executable cannot take the mounts down:
//!
//! 1. The new engine is started while the old one serves. Its `Hello` proves that it runs and speaks the protocol. If
//!    it dies or times out before that, the upgrade is aborted and the old engine keeps serving.
//! 2. The old engine is killed.
//! 3. Once the old engine is dead, the new engine gets its `Welcome` and fetches the descriptors. So the two never
//!    serve at the same time.
//! 4. The upgrade succeeds when the new engine reports that it serves. If it dies before that, the old executable is
//!    restarted without a delay.
//!
//! Only one upgrade runs at a time, and none starts during a shutdown.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::engine::{Engine, Pause, Program};
use crate::holder::Holder;
use crate::peer::Peer;
use crate::wire::Message;

/// How long a new engine may take to send its `Hello`.
const PATIENCE: Duration = Duration::from_secs(10);

/// A new engine that has been started but has not received its `Welcome` yet.
pub(crate) struct Next {
    pub(crate) engine: Engine,
    pub(crate) engine_peer: u64,
    pub(crate) until: Instant,
    /// Whether the new engine has sent its `Hello`, and now waits for the old engine to die.
    greeted: bool,
    program: PathBuf,
    asker: u64,
}

/// The state needed to roll back an upgrade whose new engine has taken over but does not serve yet.
pub(crate) struct Trial {
    old: PathBuf,
    asker: u64,
}

impl Holder {
    /// Starts an upgrade to the executable at `path`. Peer `asker` is sent the result later.
    pub(crate) fn replace(&mut self, asker: u64, path: PathBuf) -> Result<(), String> {
        if self.next.is_some() || self.trial.is_some() || self.stopping {
            return Err("an upgrade or shutdown is already in progress".to_string());
        }
        if !self.engine.as_ref().is_some_and(|engine| engine.serves) {
            return Err("there is no serving engine to replace".to_string());
        }
        let arguments = self.program.arguments.clone();
        let program = Program { path: path.clone(), arguments };
        let (engine, socket) =
            Engine::start(&program).map_err(|error| format!("cannot start {}: {error}", path.display()))?;
        tracing::info!(program = %path.display(), pid = engine.pid, "started the new engine");
        let engine_peer = self.add(Peer::new(socket));
        let until = Instant::now() + PATIENCE;
        self.next = Some(Next { engine, engine_peer, until, greeted: false, program: path, asker });
        Ok(())
    }

    /// Handles a `Hello` from peer `id`. If that is the new engine, kills the old engine and returns `true`.
    pub(crate) fn next_greets(&mut self, id: u64) -> bool {
        let Some(next) = self.next.as_mut().filter(|next| next.engine_peer == id) else { return false };
        next.greeted = true;
        if let Some(engine) = &self.engine {
            engine.kill();
        }
        true
    }

    /// Aborts the upgrade and kills the new engine. The old engine keeps serving if it is alive.
    pub(crate) fn abort_upgrade(&mut self, why: &str) {
        let Some(next) = self.next.take() else { return };
        next.engine.kill();
        let end = self.end(next.engine);
        self.peers.remove(&next.engine_peer);
        tracing::error!(program = %next.program.display(), %end, "aborted the engine upgrade: {why}");
        let why = format!("{why} ({end})");
        self.tell(next.asker, Message::Refused { why }, None);
    }

    /// Called when the old engine has died. Makes the new engine current if it has sent its `Hello`, and returns
    /// whether it has.
    pub(crate) fn promote_next(&mut self) -> bool {
        let Some(next) = self.next.take_if(|next| next.greeted) else { return false };
        debug_assert!(self.engine.is_none(), "the old engine is dead before the new engine takes over");
        debug_assert!(self.trial.is_none(), "only one upgrade runs at a time");
        self.starts += 1;
        tracing::info!(start = self.starts, program = %next.program.display(), "the new engine is taking over");
        let old = std::mem::replace(&mut self.program.path, next.program);
        self.trial = Some(Trial { old, asker: next.asker });
        self.seat(next.engine, next.engine_peer);
        self.welcome_engine(next.engine_peer);
        true
    }

    /// Completes the upgrade if the new engine `serves`, and otherwise rolls back to the old executable.
    pub(crate) fn end_trial(&mut self, serves: bool) {
        let Some(trial) = self.trial.take() else { return };
        if serves {
            self.renewing = self.renews && !self.stopping;
            return self.tell(trial.asker, Message::Done, None);
        }
        tracing::error!(program = %trial.old.display(), "the new engine failed to start serving; rolling back to the previous binary");
        self.program.path = trial.old;
        // The old executable has served before, so restart it without backoff.
        self.pause = Pause::default();
        let why = "the new engine died before it started serving; restarting the previous binary".to_string();
        self.tell(trial.asker, Message::Refused { why }, None);
    }

    pub(crate) fn tell(&mut self, id: u64, message: Message, beside: Option<Arc<OwnedFd>>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.say_with_descriptor(message, beside);
        if peer.flush().is_err() {
            self.peers.remove(&id);
        }
    }
}
