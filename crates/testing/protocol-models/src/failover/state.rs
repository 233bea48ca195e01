//! A state of the model: engine, arena, kernel, applications and metadata service at one moment.

use crate::failover::arena::Arena;
use crate::failover::engine::Engine;
use crate::failover::file::Answer;
use crate::failover::kernel::{Kernel, UNIQUES, Unique, op_of};
use crate::failover::scope::{APPS, Op, Scope};
use crate::failover::service::{Message, Rows, Service};

/// One state of the model. Its `Debug` output shows all of it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub(crate) kernel: Kernel,
    pub(crate) arena: Arena,
    pub(crate) service: Service,
    /// The messages in flight to the service, which may arrive in any order.
    pub(crate) wire: Vec<Message>,
    /// The living engines, oldest first. There are two only under a planted mistake.
    pub(crate) engines: Vec<Engine>,
    pub(crate) deaths: u8,
    pub(crate) witness: Witness,
}

/// Bookkeeping for checking the properties. Engines never read it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Witness {
    /// For each request: how often its effect was stored in the arena.
    pub(crate) accepted: [u8; UNIQUES],
    /// For each request: whether it is a change that was acknowledged to its application.
    pub(crate) told: [bool; UNIQUES],
    /// For each application: the changes that had been acknowledged when its fsync was read.
    owed: [[bool; UNIQUES]; APPS],
    pub(crate) is_lost_by_fsync: bool,
}

impl State {
    pub(crate) fn new() -> State {
        State {
            kernel: Kernel::new(),
            arena: Arena::default(),
            service: Service::default(),
            wire: Vec::new(),
            engines: vec![Engine::new(0, Rows::default())],
            deaths: 0,
            witness: Witness::default(),
        }
    }

    /// Delivers a new or resent request to an engine.
    pub(crate) fn read_request(&mut self, scope: &Scope, app: usize) -> (Unique, bool) {
        let (unique, is_resent) = self.kernel.read(scope, app);
        if op_of(scope, unique) == Op::Fsync && !is_resent {
            self.witness.owed[app] = self.witness.told;
        }
        (unique, is_resent)
    }

    /// Sends an engine's reply to the kernel, and records it for the property checks.
    pub(crate) fn reply(&mut self, scope: &Scope, unique: Unique, answer: Answer) {
        if !self.kernel.reply(unique, answer) {
            return;
        }
        let app = (unique as usize - 1) / crate::failover::scope::CALLS_MAX;
        match op_of(scope, unique) {
            Op::Read => {}
            Op::Fsync => {
                let is_there = |(unique, owed): (usize, &bool)| !owed || self.service.applied[unique] > 0;
                let all = self.witness.owed[app].iter().enumerate().all(is_there);
                self.witness.is_lost_by_fsync |= !all;
            }
            _ => self.witness.told[unique as usize] = answer == Answer::Done,
        }
    }

    /// Normalizes the state, so that states that behave the same compare as equal.
    pub(crate) fn tidy(&mut self) {
        let State { wire, service, engines, .. } = self;
        wire.retain(|message| {
            let is_awaited = engines.iter().any(|engine| engine.number == message.engine);
            is_awaited || !service.knows(message)
        });
        wire.sort_unstable_by_key(|message| (message.slot, message.seq, message.engine));
        engines.iter_mut().for_each(|engine| engine.tasks.sort_by_key(|task| task.unique));
    }

    /// Whether every call was answered and every change has reached the service, with nothing left behind.
    pub(crate) fn is_done(&self, scope: &Scope) -> bool {
        self.kernel.is_done(scope)
            && self.arena.is_empty()
            && self.wire.is_empty()
            && self.engines.iter().all(Engine::is_idle)
    }

    /// Whether an acknowledged change is neither at the service nor in the arena.
    pub(crate) fn has_lost(&self) -> bool {
        let is_kept = |unique: usize| self.service.applied[unique] > 0 || self.arena.holds(unique as Unique);
        self.witness.told.iter().enumerate().any(|(unique, told)| *told && !is_kept(unique))
    }

    /// Whether some request took effect twice.
    pub(crate) fn has_repeated(&self) -> bool {
        [&self.witness.accepted, &self.service.applied, &self.service.granted]
            .into_iter()
            .flatten()
            .any(|times| *times > 1)
    }
}
