//! Worlds in which a group moves between two sets of machines, with reversals and a fault at each step.
//!
//! Every machine always runs a replica, so blank ones keep asking to join. A machine deletes its replica when a roster
//! allows that, and it gets rosters of any age. `audit.rs` has what must hold meanwhile.

mod audit;

use std::collections::BTreeSet;
use std::time::Duration;

use clock::Clock;
use meta_raft::{Members, Roster, draw, sleep, spawn};
use namespace::{Command, Envelope, FEATURE_LEVEL, PlacementChange, Target};

use self::audit::Audit;
use super::client::Client;
use super::machine::Machine;
use super::{AGREE_WITHIN, CLIENTS, Fates, Seen, World, play, run_each};
use crate::Report;

/// A joint membership lasts only a few disk writes, so the leader is watched this closely.
const LOOK: Duration = Duration::from_millis(2);

/// One machine gets a roster in about one of this many looks, and any fault happens in one of that many.
const ROSTER_LOOKS: u64 = 40;
const FAULT_LOOKS: u64 = 4_000;

const TARGET: &str = "fault after a new target";
const JOINED: &str = "fault after a join";
const JOINT: &str = "fault while joint";
const SWAPPED: &str = "fault after a swap";
const HANDOVER: &str = "fault in a handover";
const LAST_SWAP: &str = "fault after the last swap";
const DELETED: &str = "fault after a deletion";

const MOVE: &str = "move completed";
const REVERSAL: &str = "move reversed";
const EMPTIED: &str = "voter emptied";

/// What a sufficient number of worlds includes.
pub const EVENTS: [&str; 10] =
    [TARGET, JOINED, JOINT, SWAPPED, HANDOVER, LAST_SWAP, DELETED, MOVE, REVERSAL, EMPTIED];

/// Runs worlds from `seed` on until about `points` messages and machines had a fault, or a promise was broken.
pub fn run(seed: u64, points: u64) -> Report {
    run_each(seed, points, one)
}

/// One world, in which moves and faults go on for `span` of its own time.
pub fn one(seed: u64, span: Duration) -> Seen {
    let size = if seed.is_multiple_of(5) { 5 } else { 3 };
    play(seed, 2 * size, async |world, fates| {
        let (target, audit) = (Target::default(), Audit::new(size));
        let (rosters, watched, mend_at) = (Vec::new(), None, None);
        Moves { world, fates, size, set: 0, target, rosters, watched, mend_at, audit }.run(span).await
    })
}

/// A world, and the coordinator that moves its group.
struct Moves<'a> {
    world: World,
    fates: &'a mut Fates,
    /// The number of machines in a set.
    size: usize,
    /// The set that `target` names: 0 or 1.
    set: usize,
    /// The last target that was sent.
    target: Target,
    /// The rosters that leaders have given, in order.
    rosters: Vec<Roster>,
    /// The leader and its membership at the last look.
    watched: Option<(usize, Members)>,
    /// When the last fault ends.
    mend_at: Option<Duration>,
    audit: Audit,
}

fn change(change: PlacementChange) -> Envelope {
    Envelope { slot: None, command: Command::Placement(change) }
}

impl Moves<'_> {
    async fn run(mut self, span: Duration) -> Result<(), String> {
        // Some groups begin with one replica, as after a restore.
        let founders = if draw().is_multiple_of(4) { 1 } else { self.size };
        for machine in &mut self.world.machines[..founders] {
            machine.start(self.world.addresses[..founders].to_vec());
            self.audit.note_founder(machine.id);
        }
        let client = Client::new(&self.world, CLIENTS);
        let work = self.world.start_work(client.prepare().await);
        client.call(change(PlacementChange::RaiseLevel { level: FEATURE_LEVEL })).await;
        self.send((draw() % 2) as usize);
        client.call(change(PlacementChange::Target(self.target.clone()))).await;
        self.world.mend();

        let until = self.world.clock.elapsed() + span;
        while self.world.clock.elapsed() < until {
            sleep(LOOK).await;
            self.look().await?;
        }
        self.world.crash_all();
        self.world.net.calm_down();
        self.world.mend();
        self.finish_move().await?;
        // The other set is gone for good.
        let leaving = (1 - self.set) * self.size..(2 - self.set) * self.size;
        self.world.machines.drain(leaving.clone()).for_each(|mut machine| machine.crash());
        self.world.addresses.drain(leaving);
        self.world.judge(work).await
    }

    async fn look(&mut self) -> Result<(), String> {
        self.world.trouble()?;
        let (mut step, now) = (self.step(), self.world.clock.elapsed());
        if self.mend_at.take_if(|at| *at <= now).is_some() {
            self.world.mend();
        }
        if step.is_some() || draw().is_multiple_of(ROSTER_LOOKS) {
            let (is_new, has_deleted) = (self.take_roster()?, self.pass_roster().await?);
            step = step.or(is_new.then_some(TARGET)).or(has_deleted.then_some(DELETED));
            self.plan();
        }
        // Most steps pass, or no move would end.
        if let Some(step) = step.filter(|_| draw().is_multiple_of(4)) {
            self.count(step);
            self.strike().await?;
        } else if draw().is_multiple_of(FAULT_LOOKS) {
            let what = self.world.fault().await?;
            self.count(what);
            self.mend_soon();
        }
        Ok(())
    }

    fn count(&mut self, what: &'static str) {
        tracing::info!(what, at = ?self.world.clock.elapsed(), "an event");
        *self.fates.entry(what).or_default() += 1;
    }

    fn mend_soon(&mut self) {
        self.mend_at.get_or_insert(self.world.clock.elapsed() + Duration::from_millis(draw() % 2_000));
    }

    /// Sends a new target. It is repeated until it is answered, so it may arrive after a later one.
    fn send(&mut self, set: usize) {
        let addresses = self.world.addresses[set * self.size..][..self.size].to_vec();
        (self.set, self.target) = (set, Target { serial: self.target.serial + 1, addresses });
        let (client, target) = (Client::new(&self.world, CLIENTS), self.target.clone());
        spawn(async move { drop(client.call(change(PlacementChange::Target(target))).await) });
    }

    /// The last roster, if it is of the last target.
    fn current(&self) -> Option<&Roster> {
        self.rosters.last().filter(|roster| roster.serial == self.target.serial)
    }

    /// Now and then begins the next move.
    fn plan(&mut self) {
        if self.current().is_some_and(Roster::is_complete) && draw().is_multiple_of(8) {
            self.count(MOVE);
            self.send(1 - self.set);
        }
    }

    /// The step that the move has taken since the last look.
    fn step(&mut self) -> Option<&'static str> {
        let leader = self.world.leader().and_then(|at| {
            self.world.net.at(&self.world.addresses[at]).map(|partition| (at, partition.replicas().0))
        });
        let (at, before) = std::mem::replace(&mut self.watched, leader)?;
        let leaving = |members: &Members| {
            members.nodes.iter().filter(|(id, at)| members.votes(**id) && self.target.excludes(at)).count()
        };
        let Some((_, now)) = &self.watched else {
            let is_last = leaving(&before) == 1 && self.target.excludes(&self.world.addresses[at]);
            return (is_last && self.world.machines[at].is_on()).then_some(HANDOVER);
        };
        if now.configs == before.configs {
            return (now.nodes.len() > before.nodes.len()).then_some(JOINED);
        }
        Some(match (now.configs.len(), leaving(now)) {
            (2.., _) => JOINT,
            (_, 0) => LAST_SWAP,
            _ => SWAPPED,
        })
    }

    /// Asks the leader for its roster. Returns whether it is the first of its target.
    fn take_roster(&mut self) -> Result<bool, String> {
        self.audit.check(&self.world.machines)?;
        let leader = self.world.leader().and_then(|at| self.world.net.at(&self.world.addresses[at]));
        let Some(roster) = leader.and_then(|partition| partition.roster()) else { return Ok(false) };
        let is_new = self.rosters.last().is_none_or(|last| last.serial < roster.serial);
        self.rosters.push(roster);
        Ok(is_new)
    }

    /// Gives each machine a roster with some probability. Returns whether one has deleted a replica that had joined.
    async fn pass_roster(&mut self) -> Result<bool, String> {
        let mut has_deleted = false;
        for at in 0..self.world.machines.len() {
            let age = if draw().is_multiple_of(4) { draw() as usize % self.rosters.len().max(1) } else { 0 };
            let (machine, roster) = (&self.world.machines[at], self.rosters.iter().rev().nth(age));
            let Some((partition, roster)) = self.world.net.at(&machine.address).zip(roster) else { continue };
            // A blank replica is seldom replaced, so that it has the time to ask to join.
            let has_joined = machine.has_joined();
            if draw().is_multiple_of(if has_joined { 3 } else { 50 })
                && partition.is_removed(roster, &machine.address)
            {
                has_deleted |= has_joined;
                self.audit.note_deleted(machine.id);
                self.audit.check(&self.world.machines)?;
                self.world.empty(at).await;
            }
        }
        Ok(has_deleted)
    }

    /// A fault, or a change of the target, at this very step.
    async fn strike(&mut self) -> Result<(), String> {
        self.audit.check(&self.world.machines)?;
        let any = draw() as usize % self.world.machines.len();
        let (leader, arriving) = (self.world.leader().unwrap_or(any), self.set * self.size + any % self.size);
        match draw() % 11 {
            0..=2 => self.world.machines[leader].crash(),
            3 | 4 => self.world.machines[arriving].crash(),
            5 => self.world.machines[any].crash(),
            6 => self.world.crash_all(),
            7 => self.world.net.cut(&BTreeSet::from([self.world.addresses[leader].clone()])),
            8 | 9 => {
                self.count(REVERSAL);
                self.send(1 - self.set);
            }
            _ => {
                if let Some(at) = self.audit.spare_voter(&self.world.machines) {
                    self.count(EMPTIED);
                    self.world.empty(at).await;
                }
            }
        }
        self.mend_soon();
        Ok(())
    }

    /// Without faults the move ends, and the machines of the other set may delete their replicas.
    async fn finish_move(&mut self) -> Result<(), String> {
        let late = self.world.clock.elapsed() + AGREE_WITHIN;
        loop {
            sleep(Duration::from_millis(100)).await;
            self.world.trouble()?;
            self.take_roster()?;
            self.pass_roster().await?;
            let is_done = |roster: &Roster| {
                let is_settled = |one: &Machine| match self.target.excludes(&one.address) {
                    true => {
                        self.world.net.at(&one.address).is_some_and(|up| up.is_removed(roster, &one.address))
                    }
                    false => roster.ids.contains(&one.id),
                };
                roster.is_complete() && self.world.machines.iter().all(is_settled)
            };
            if self.current().is_some_and(is_done) {
                return Ok(());
            }
            if self.world.clock.elapsed() > late {
                let last = self.rosters.last();
                return Err(format!("the move does not end {AGREE_WITHIN:?} after the last fault: {last:?}"));
            }
        }
    }
}
