//! What happens to machines and their network: power cuts, lost disks, partitions, pauses, busy disks, clocks that are set, leadership
//! transfers and membership changes.

use std::collections::BTreeSet;
use std::time::Duration;

use clock::Clock;
use meta_raft::{Members, draw, sleep, spawn};

use super::World;

/// A membership change is done within this, once nothing fails any more.
const CHANGED_WITHIN: Duration = Duration::from_secs(60);

impl World {
    /// Draws a fault and lets it happen; answers its name. Half of them meet the leader.
    pub(super) async fn fault(&mut self) -> Result<&'static str, String> {
        let any = draw() as usize % self.machines.len();
        let at = self.leader().filter(|_| draw().is_multiple_of(2)).unwrap_or(any);
        let is_on = self.machines[at].is_on();
        Ok(match draw() % 24 {
            0 | 1 if is_on => {
                self.machines[at].crash();
                "crash"
            }
            2 | 3 if is_on => {
                self.machines[at].crash();
                self.start(at);
                "restart"
            }
            4 => {
                self.crash_all();
                self.start_all();
                "crash of all"
            }
            5 | 6 => {
                let away = 1 + draw() as usize % (self.machines.len() - 1);
                let away = self.addresses.iter().cycle().skip(at).take(away).cloned().collect();
                self.net.cut(&away);
                "cut"
            }
            7 => {
                self.machines[at].set_clock(draw() as i64 % 100_000);
                "clock set"
            }
            8 => {
                if let Some(partition) = self.net.at(&self.addresses[at]) {
                    spawn(async move { partition.hand_over().await });
                }
                "handing over"
            }
            9 | 10 if self.is_whole() => {
                self.empty(at).await;
                "emptied"
            }
            11 if self.machines.len() == 5 && self.is_whole() => {
                self.two_leave().await?;
                "two left"
            }
            12 | 13 if is_on => {
                // Long enough for others to elect a new leader, while this one gets no message.
                self.machines[at].freeze(true);
                sleep(Duration::from_millis(500 + draw() % 4_000)).await;
                self.machines[at].freeze(false);
                "freeze"
            }
            14 => {
                self.crash_with_busy_disks(at).await;
                "crash with busy disks"
            }
            15 => {
                self.elect_with_busy_disks(at).await;
                "election with busy disks"
            }
            // Often: without a majority there is nothing to lose.
            _ => {
                self.mend();
                "mended"
            }
        })
    }

    /// Joins the network and starts every machine that is off.
    pub(super) fn mend(&mut self) {
        self.net.heal();
        self.start_all();
    }

    pub(super) fn crash_all(&mut self) {
        self.machines.iter_mut().for_each(|machine| machine.crash());
    }

    fn start_all(&mut self) {
        for at in 0..self.machines.len() {
            if !self.machines[at].is_on() {
                self.start(at);
            }
        }
    }

    /// A machine loses all that it has, and is back at once.
    pub(super) async fn empty(&mut self, at: usize) {
        self.machines[at].crash();
        let clock = self.clock.clone();
        self.machines[at].wipe(&clock).await;
        self.start(at);
    }

    /// All lose their power while only one disk has done what it was asked for. Now and then that one comes back later than the others.
    async fn crash_with_busy_disks(&mut self, spared: usize) {
        for at in (0..self.machines.len()).filter(|at| *at != spared) {
            self.machines[at].keep_busy(Duration::from_secs(2));
        }
        sleep(Duration::from_millis(draw() % 300)).await;
        self.crash_all();
        let is_late = draw().is_multiple_of(2);
        for at in (0..self.machines.len()).filter(|at| !is_late || *at != spared) {
            self.start(at);
        }
    }

    /// A machine is cut off, and the others may elect a leader while their disks are busy. Then all but that one lose their power, and it is
    /// the one that is cut off: what they voted must be known to them.
    async fn elect_with_busy_disks(&mut self, away: usize) {
        let others: Vec<usize> = (0..self.machines.len()).filter(|at| *at != away).collect();
        others.iter().for_each(|at| self.machines[*at].keep_busy(Duration::from_secs(4)));
        self.net.cut(&BTreeSet::from([self.addresses[away].clone()]));
        let until = self.clock.elapsed() + Duration::from_secs(3);
        let mut elected = None;
        while elected.is_none() && self.clock.elapsed() < until {
            sleep(Duration::from_millis(20)).await;
            elected = others.iter().copied().find(|at| self.is_elected(*at));
        }
        let elected = elected.unwrap_or(others[0]);
        for at in others.into_iter().filter(|at| *at != elected) {
            self.machines[at].crash();
            self.start(at);
        }
        self.net.heal();
        self.net.cut(&BTreeSet::from([self.addresses[elected].clone()]));
        sleep(Duration::from_millis(1_500 + draw() % 2_000)).await;
    }

    /// Whether a machine takes itself for the leader. It may not have committed anything yet.
    fn is_elected(&self, at: usize) -> bool {
        self.net.at(&self.addresses[at]).is_some_and(|partition| partition.is_elected())
    }

    /// Two of five leave the group for good. Their machines come back as new replicas.
    async fn two_leave(&mut self) -> Result<(), String> {
        let Some(leader) = self.leader() else { return Ok(()) };
        let two = [1, 2].map(|next| (leader + next) % self.machines.len());
        let ids = two.map(|at| self.machines[at].id);
        let late = self.clock.elapsed() + CHANGED_WITHIN;
        loop {
            if let Some(at) = self.leader()
                && let Some(partition) = self.net.at(&self.addresses[at])
            {
                if two.contains(&at) {
                    partition.hand_over().await;
                }
                // The answer may be lost, or the leader deposed: the members tell.
                let _ = partition.leave(ids.to_vec()).await;
            }
            let members = self.agreed_members();
            if members.is_some_and(|members| ids.iter().all(|id| !members.nodes.contains_key(id))) {
                break;
            }
            if self.clock.elapsed() > late {
                return Err(format!("two replicas do not leave within {CHANGED_WITHIN:?}"));
            }
            self.mend();
            sleep(Duration::from_millis(200)).await;
        }
        for at in two {
            self.empty(at).await;
        }
        Ok(())
    }

    /// The committed members, as a leader with a lease has them.
    fn agreed_members(&self) -> Option<Members> {
        self.addresses.iter().filter_map(|address| self.net.at(address)).find_map(|partition| {
            let leads = partition.standing().borrow().leads;
            let (members, _) = partition.replicas();
            let is_agreed = members.set_at.is_some() && members.set_at <= partition.stats().applied;
            (is_agreed && leads.is_some_and(|tenure| partition.is_certain(tenure))).then_some(members)
        })
    }

    /// Whether one machine may lose all that it has: it is a voter of a group that lacks none, and more than half are left.
    fn is_whole(&self) -> bool {
        let ids: BTreeSet<u64> = self.machines.iter().map(|machine| machine.id).collect();
        self.agreed_members().is_some_and(|members| members.configs == [ids])
    }
}
