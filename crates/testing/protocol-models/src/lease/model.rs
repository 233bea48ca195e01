//! The transitions of the model, and the properties that must hold.

use std::time::Duration;

use leases::{SERVICE_TERM, Ticket};
use stateright::{Model, Property};

use crate::lease::scope::{MOUNTS, Scope};
use crate::lease::state::{Ask, Sent, State};

pub(crate) const EXCLUSIVE: &str = "no change is applied while another session may use a lease";
pub(crate) const RECALLED: &str = "no read is answered past another session's write lease";
pub(crate) const FRESH: &str = "a read sees every write that returned before it began";
pub(crate) const FENCED: &str = "buffered writes are never applied after their lease was taken away";
pub(crate) const ENDS: &str = "every call of a live mount ends";

/// A request waits for a sick mount at most this often, which makes 15 s. After a longer step, a poll would look like the end of
/// an outage.
const WAITS_MAX: u8 = 6;
const WAIT: Duration = Duration::from_millis(2_500);

/// The model of one scope.
#[derive(Clone, Debug)]
pub struct Protocol(pub Scope);

/// What happens between two states. Messages are counted in their order in the state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Action {
    /// A mount begins its next call.
    Call(usize),
    /// A mount notices that its leases have run out.
    Expire(usize),
    /// A request reaches the leader.
    Serve(usize),
    /// A response reaches its mount.
    Receive(usize),
    /// An admitted write is applied.
    Apply(Ticket),
    /// The session of a silent writer is closed.
    Close(usize),
    /// Time passes, because nothing else can happen while a request waits for a dead or stalled mount.
    Wait,
    /// A request reaches the leader, and a copy of it stays on its way.
    Duplicate(usize),
    /// A response is lost, and its request is repeated.
    Lose(usize),
    /// A request that waits is sent back, and is repeated.
    SendBack(Ticket),
    /// Another replica becomes the leader.
    ChangeLeader,
    /// The service's term passes, whatever is under way.
    Pause,
    /// Half of it passes.
    Tick,
    /// The first mount stops for good.
    Die,
    /// The first mount no longer returns leases.
    Stall,
}

impl Protocol {
    /// The actions that are not faults.
    fn steps(&self, state: &State, actions: &mut Vec<Action>) {
        for (of, mount) in state.mounts.iter().enumerate().filter(|(_, mount)| !mount.is_over) {
            if mount.call.is_none() && mount.begun < self.0.scripts[of].len() {
                actions.push(Action::Call(of));
            }
            if mount.has_expired(state.now) {
                actions.push(Action::Expire(of));
            }
        }
        // A session that is about to be closed would be refused, and try ever new generations.
        let is_futile =
            |(of, ask): &Sent| matches!(ask, Ask::Join { .. }) && state.service.fencing.contains(of);
        let requests = state.requests.iter().enumerate().filter(|(_, sent)| !is_futile(sent));
        actions.extend(requests.map(|(at, _)| Action::Serve(at)));
        actions.extend((0..state.responses.len()).map(Action::Receive));
        actions.extend(state.service.logged.keys().copied().map(Action::Apply));
        actions.extend(state.service.fencing.iter().copied().map(Action::Close));
        let waits_for_sick =
            (state.mounts[0].is_over || state.mounts[0].is_stalled) && !state.service.waiting.is_empty();
        if actions.is_empty() && waits_for_sick && state.waits < WAITS_MAX {
            actions.push(Action::Wait);
        }
    }

    fn is_done(&self, state: &State) -> bool {
        (0..MOUNTS).all(|of| {
            let mount = &state.mounts[of];
            mount.is_over || mount.call.is_none() && mount.begun == self.0.scripts[of].len()
        })
    }

    fn is_stuck(&self, state: &State) -> bool {
        let mut steps = Vec::new();
        self.steps(state, &mut steps);
        steps.is_empty() && !self.is_done(state)
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.0)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let is_done = self.is_done(state);
        // After the last call only a buffered write can still break a property.
        if !is_done || state.mounts.iter().any(|mount| mount.buffered & !state.service.file != 0) {
            self.steps(state, actions);
        }
        if is_done {
            return;
        }
        let faults = state.faults;
        if faults.messages > 0 {
            actions.extend((0..state.requests.len()).map(Action::Duplicate));
            actions.extend((0..state.responses.len()).map(Action::Lose));
            actions.extend(state.service.waiting.keys().copied().map(Action::SendBack));
        }
        let others = [
            (faults.leaders, Action::ChangeLeader),
            (faults.pauses, Action::Pause),
            (faults.ticks, Action::Tick),
            (faults.deaths, Action::Die),
            (faults.stalls, Action::Stall),
        ];
        actions.extend(others.into_iter().filter(|(left, _)| *left > 0).map(|(_, action)| action));
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Call(of) => state.begin_call(of, self.0.scripts[of][last.mounts[of].begun]),
            Action::Expire(of) => state.expire(of),
            Action::Serve(at) => {
                let sent = state.requests.take(last.requests.iter().nth(at)?)?;
                state.serve(sent);
            }
            Action::Receive(at) => {
                let (sent, response) = state.responses.take(last.responses.iter().nth(at)?)?;
                state.receive(sent, response);
            }
            Action::Apply(ticket) => state.apply(ticket),
            Action::Close(of) => state.close(of),
            Action::Wait => {
                state.waits += 1;
                state.pass(WAIT);
            }
            Action::Duplicate(at) => {
                state.faults.messages -= 1;
                state.serve(*last.requests.iter().nth(at)?);
            }
            Action::Lose(at) => {
                state.faults.messages -= 1;
                let (sent, _) = state.responses.take(last.responses.iter().nth(at)?)?;
                state.requests.insert(sent);
            }
            Action::SendBack(ticket) => {
                state.faults.messages -= 1;
                state.send_back(ticket);
            }
            Action::ChangeLeader => {
                (state.faults.leaders, state.waits) = (last.faults.leaders - 1, 0);
                state.change_leader();
            }
            Action::Pause => {
                state.faults.pauses -= 1;
                state.pass(SERVICE_TERM);
            }
            Action::Tick => {
                state.faults.ticks -= 1;
                state.pass(SERVICE_TERM / 2);
            }
            Action::Die => {
                state.faults.deaths -= 1;
                state.mounts[0].stop();
            }
            Action::Stall => {
                state.faults.stalls -= 1;
                state.mounts[0].is_stalled = true;
            }
        }
        state.simplify();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXCLUSIVE, |_, state: &State| !state.broken.contains(EXCLUSIVE)),
            Property::always(RECALLED, |_, state: &State| !state.broken.contains(RECALLED)),
            Property::always(FRESH, |_, state: &State| !state.broken.contains(FRESH)),
            Property::always(FENCED, |_, state: &State| !state.broken.contains(FENCED)),
            Property::always(ENDS, |model: &Protocol, state| !model.is_stuck(state)),
        ]
    }
}
