//! Replicas of the metadata service: real Raft, logs and state machines of three to five machines in one simulated world.
//!
//! Clients make files and look at them all the while, and `faults.rs` has what happens to the machines and their network. At the end one order
//! of all commands has to explain what every client saw, and all replicas have to hold the same. In the worlds of `moves.rs`, the
//! group also moves between two sets of machines.

mod client;
mod faults;
pub mod history;
mod machine;
pub mod moves;
mod net;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::{Clock, SimClock};
use meta_raft::{Executor, Partition, SimRows, SimView, draw, sleep, spawn};
use namespace::{Rows, SlotRef};
use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};
use types::Nanos;

use self::client::{Client, files};
use self::history::History;
use self::machine::{Machine, Trouble};
use self::net::Net;
use crate::{Report, Violation};

/// How long faults go on in each world.
const SPAN: Duration = Duration::from_secs(30);

/// Afterwards all agree within this.
const AGREE_WITHIN: Duration = Duration::from_secs(60);

const CLIENTS: u8 = 3;

/// Runs worlds from `seed` on until about `points` messages and machines had a fault, or a promise was broken.
pub fn run(seed: u64, points: u64) -> Report {
    run_each(seed, points, one)
}

fn run_each(seed: u64, points: u64, one: fn(u64, Duration) -> Seen) -> Report {
    let mut report = Report::new();
    let mut world = seed;
    while report.points() < points && report.violations_seen() == 0 {
        let seen = one(world, SPAN);
        for (fate, times) in &seen.fates {
            report.crashed(fate, *times, *times);
        }
        if let Some(text) = seen.wrong {
            let operation = format!("{} machines", seen.machines);
            report.violated(Violation { seed: world, operation, prefix: 0, text });
        }
        world = world.wrapping_add(1);
    }
    report
}

/// What came of a world.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// How many machines there were at first.
    pub machines: usize,
    /// How often there was which fault.
    pub fates: BTreeMap<&'static str, u64>,
    /// A number for every message that was delivered, in order and with its time.
    pub trace: u64,
    /// What was promised and not kept.
    pub wrong: Option<String>,
}

/// One world, in which faults go on for `span` of its own time.
pub fn one(seed: u64, span: Duration) -> Seen {
    let machines = if seed.is_multiple_of(3) { 5 } else { 3 };
    play(seed, machines, async |world, fates| world.run(span, fates).await)
}

/// How often there was which fault.
type Fates = BTreeMap<&'static str, u64>;

fn play(
    seed: u64,
    machines: usize,
    story: impl AsyncFnOnce(World, &mut Fates) -> Result<(), String>,
) -> Seen {
    let clock = SimClock::new(Nanos(1_000_000_000));
    let net = Net::new(clock.clone());
    let mut fates = BTreeMap::new();
    let mut executor = Executor::simulated(seed, clock.clone());
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let world = World::begin(machines, clock, net.clone());
        executor.run(async { story(world.await, &mut fates).await })
    }));
    let wrong = match ended {
        Ok(ended) => ended.err(),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Some(format!("a panic: {}", text.unwrap_or_default()))
        }
    };
    fates.extend(net.fates());
    Seen { machines, fates, trace: net.trace(), wrong }
}

/// Machines, and what clients need to find them.
struct World {
    machines: Vec<Machine>,
    addresses: Vec<String>,
    clock: SimClock,
    net: Net,
    trouble: Trouble,
}

/// The clients at work.
struct Work {
    slot: SlotRef,
    history: Arc<Mutex<History>>,
    is_over: Arc<AtomicBool>,
    done: Vec<oneshot::Receiver<()>>,
}

impl World {
    async fn begin(machines: usize, clock: SimClock, net: Net) -> World {
        let addresses: Vec<String> = (0..machines).map(|number| format!("m{number}")).collect();
        let (mut all, trouble) = (Vec::new(), Trouble::default());
        for address in &addresses {
            all.push(Machine::new(address.clone(), &clock, &net, &trouble).await);
        }
        World { machines: all, addresses, clock, net, trouble }
    }

    fn trouble(&self) -> Result<(), String> {
        match self.trouble.lock().clone() {
            Some(why) => Err(why),
            None => Ok(()),
        }
    }

    fn start(&mut self, at: usize) {
        let others = self.addresses.clone();
        self.machines[at].start(others);
    }

    async fn run(mut self, span: Duration, fates: &mut Fates) -> Result<(), String> {
        let client = Client::new(&self, CLIENTS);
        // Some groups grow from one replica.
        let is_one = draw().is_multiple_of(4);
        match is_one {
            true => self.machines[0].start(Vec::new()),
            false => self.mend(),
        }
        let work = self.start_work(client.prepare().await);
        self.mend();
        let until = self.clock.elapsed() + span;
        let pause = [300, 1_000, 3_000][draw() as usize % 3];
        while self.clock.elapsed() < until {
            sleep(Duration::from_millis(50 + draw() % pause)).await;
            let what = self.fault().await?;
            tracing::info!(what, at = ?self.clock.elapsed(), "a fault");
            *fates.entry(what).or_default() += 1;
            self.trouble()?;
        }
        self.crash_all();
        self.net.calm_down();
        self.mend();
        self.judge(work).await
    }

    fn start_work(&self, slot: SlotRef) -> Work {
        let mut work = Work { slot, history: Arc::default(), is_over: Arc::default(), done: Vec::new() };
        for number in 0..CLIENTS {
            let (client, history) = (Client::new(self, number), Arc::clone(&work.history));
            let (is_over, (ended, end)) = (Arc::clone(&work.is_over), oneshot::channel());
            spawn(async move {
                client.work(slot, &history, &is_over).await;
                let _ = ended.send(()); // the world may have ended
            });
            work.done.push(end);
        }
        work
    }

    /// Ends the clients, and checks what they saw against the rows on which all machines agree.
    async fn judge(&self, work: Work) -> Result<(), String> {
        work.is_over.store(true, Ordering::Relaxed);
        let late = self.clock.elapsed() + AGREE_WITHIN;
        for mut end in work.done {
            // A client ends with the answer to its last command.
            while end.try_recv() == Err(TryRecvError::Empty) {
                self.trouble()?;
                if self.clock.elapsed() > late {
                    return Err(format!("nothing is answered {AGREE_WITHIN:?} after the last fault"));
                }
                sleep(Duration::from_millis(20)).await;
            }
        }
        let last = self.agreed(late).await?;
        let history = work.history.lock();
        if history.writes.is_empty() {
            return Err("void: nothing was written".into());
        }
        history.check(&files(&last.view(), work.slot.volume)?)
    }

    /// The machine that leads, if there is one.
    fn leader(&self) -> Option<usize> {
        let leads = |address: &String| {
            self.net.at(address).is_some_and(|partition| partition.standing().borrow().leads.is_some())
        };
        self.addresses.iter().position(leads)
    }

    /// The rows, once all replicas have the same.
    async fn agreed(&self, late: Duration) -> Result<Partition<SimRows>, String> {
        loop {
            self.trouble()?;
            let all: Vec<_> = self.addresses.iter().filter_map(|address| self.net.at(address)).collect();
            let applied = |partition: &Partition<SimRows>| partition.stats().applied;
            let is_same = all.len() == self.machines.len()
                && all.iter().all(|one| applied(one).is_some() && applied(one) == applied(&all[0]));
            if is_same {
                let first = rows_of(&all[0].view());
                return match all[1..].iter().all(|one| rows_of(&one.view()) == first) {
                    true => Ok(all[0].clone()),
                    false => Err("replicas have other rows after the same entry".into()),
                };
            }
            if self.clock.elapsed() > late {
                let applied: Vec<_> = all.iter().map(applied).collect();
                return Err(format!("the replicas do not come together: {applied:?}"));
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// All rows, those of Raft with the group's members among them.
fn rows_of(view: &SimView) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    let scanned = view.scan(&[], &[255; 9], false, &mut |key, value| {
        all.push((key.to_vec(), value.to_vec()));
        true
    });
    assert!(scanned.is_ok(), "simulated rows can be read");
    all
}
