//! A newer engine in the place of one that serves.
//!
//! It is started beside the old one, and greets: so its program is there, runs, and speaks the protocol. Only then is
//! the old one killed, and only when that is dead is the new one welcomed. To the kernel and to what is kept it is a
//! death as any other, which is why nothing has to be flushed before. A new one that dies before it serves was no good:
//! the old program is started again.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::engine::{Engine, Pause, Program};
use crate::holder::Holder;
use crate::peer::Peer;
use crate::wire::Message;

/// How long a new engine may take to greet.
const PATIENCE: Duration = Duration::from_secs(10);

/// Started, and not welcomed yet.
pub(crate) struct Next {
    pub(crate) engine: Engine,
    pub(crate) voice: u64,
    pub(crate) until: Instant,
    /// It waits for the old one's death.
    greeted: bool,
    program: PathBuf,
    asker: u64,
}

/// Welcomed, and does not serve yet.
pub(crate) struct Trial {
    old: PathBuf,
    asker: u64,
}

impl Holder {
    /// Begins. `asker` is told later how it went.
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
        let voice = self.add(Peer::new(socket));
        let until = Instant::now() + PATIENCE;
        self.next = Some(Next { engine, voice, until, greeted: false, program: path, asker });
        Ok(())
    }

    /// Whether it is the new engine that greets. The old one has to go then.
    pub(crate) fn next_greets(&mut self, id: u64) -> bool {
        let Some(next) = self.next.as_mut().filter(|next| next.voice == id) else { return false };
        next.greeted = true;
        if let Some(engine) = &self.engine {
            engine.kill();
        }
        true
    }

    /// The new one is given up; the old one, if it lives, serves on.
    pub(crate) fn give_next_up(&mut self, why: &str) {
        let Some(next) = self.next.take() else { return };
        next.engine.kill();
        let end = self.end(next.engine);
        self.peers.remove(&next.voice);
        tracing::error!(program = %next.program.display(), %end, "aborted the engine upgrade: {why}");
        let why = format!("{why} ({end})");
        self.tell(next.asker, Message::Refused { why }, None);
    }

    /// The old one is dead: the new one takes its place, if it greeted.
    pub(crate) fn promote_next(&mut self) -> bool {
        let Some(next) = self.next.take_if(|next| next.greeted) else { return false };
        self.starts += 1;
        tracing::info!(start = self.starts, program = %next.program.display(), "the new engine is taking over");
        let old = std::mem::replace(&mut self.program.path, next.program);
        self.trial = Some(Trial { old, asker: next.asker });
        self.seat(next.engine, next.voice);
        self.welcome_engine(next.voice);
        true
    }

    /// The engine serves, or is dead without having served.
    pub(crate) fn end_trial(&mut self, serves: bool) {
        let Some(trial) = self.trial.take() else { return };
        if serves {
            self.renewing = self.renews && !self.stopping;
            return self.tell(trial.asker, Message::Done, None);
        }
        tracing::error!(program = %trial.old.display(), "the new engine failed to start serving; rolling back to the previous binary");
        self.program.path = trial.old;
        // It served before, so it needs no pause.
        self.pause = Pause::default();
        let why = "the new engine died before it started serving; restarting the previous binary".to_string();
        self.tell(trial.asker, Message::Refused { why }, None);
    }

    pub(crate) fn tell(&mut self, id: u64, message: Message, beside: Option<Arc<OwnedFd>>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.say_beside(message, beside);
        if peer.flush().is_err() {
            self.peers.remove(&id);
        }
    }
}
