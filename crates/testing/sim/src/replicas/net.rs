//! A network that loses, delays and doubles messages, and falls apart.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use clock::{Clock, SimClock};
use meta_raft::{Partition, PeerFuture, Peers, SimRows, Unreachable, draw, sleep, spawn};
use parking_lot::{Mutex, MutexGuard};

/// After this the connection of a call whose answer does not come is given up.
const SILENCE: Duration = Duration::from_secs(3);

/// The machines that are up, and the ways between them. Clones are the same one.
#[derive(Clone)]
pub struct Net {
    state: Arc<Mutex<State>>,
    clock: SimClock,
}

#[derive(Default)]
struct State {
    up: BTreeMap<String, Partition<SimRows>>,
    /// Machines in different parts do not reach each other; those of none are in one together.
    parts: BTreeMap<String, u64>,
    /// Nothing is lost, doubled or late any more.
    is_calm: bool,
    fates: BTreeMap<&'static str, u64>,
    /// All that was delivered, in order.
    trace: std::hash::DefaultHasher,
}

/// Under a thousand: how many messages have this fate.
const LOST: u64 = 40;
const DOUBLED: u64 = 30;
const LATE: u64 = 40;

impl Net {
    /// Without machines.
    pub fn new(clock: SimClock) -> Net {
        Net { state: Arc::default(), clock }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// A machine serves.
    pub fn comes(&self, address: &str, partition: Partition<SimRows>) {
        self.lock().up.insert(address.to_owned(), partition);
    }

    /// It does not any more.
    pub fn goes(&self, address: &str) {
        self.lock().up.remove(address);
    }

    /// What serves at an address.
    pub fn at(&self, address: &str) -> Option<Partition<SimRows>> {
        self.lock().up.get(address).cloned()
    }

    /// Splits the network: these reach each other and no others.
    pub fn cut(&self, away: &BTreeSet<String>) {
        let part = draw() | 1;
        self.lock().parts.extend(away.iter().map(|address| (address.clone(), part)));
    }

    /// Joins all again.
    pub fn heal(&self) {
        self.lock().parts.clear();
    }

    /// From now on nothing is lost, doubled or late.
    pub fn calm_down(&self) {
        self.lock().is_calm = true;
    }

    /// How many messages had which fate, without those that just arrived.
    pub fn fates(&self) -> BTreeMap<&'static str, u64> {
        self.lock().fates.clone()
    }

    /// A number for all that was delivered, and when.
    pub fn trace(&self) -> u64 {
        self.lock().trace.finish()
    }

    /// Carries something one way; `false` if it is lost. `is_doubled` says that a copy arrives too.
    async fn carry(&self, from: &str, to: &str) -> (bool, bool) {
        let draws = draw();
        let (fate, span) = (draws % 1000, draws >> 32);
        let (name, delay, is_lost) = {
            let mut state = self.lock();
            // Clients reach both sides: so they find the leader of each.
            let is_cut = ![from, to].iter().any(|at| at.starts_with('c'))
                && state.parts.get(from) != state.parts.get(to);
            let (name, delay, is_lost) = match fate {
                _ if is_cut => ("message cut off", 0, true),
                _ if state.is_calm => ("message", 50 + span % 100, false),
                fate if fate < LOST => ("message lost", 0, true),
                fate if fate < LOST + DOUBLED => ("message doubled", 50 + span % 2_000, false),
                fate if fate < LOST + DOUBLED + LATE => ("message late", span % 900_000, false),
                _ => ("message", 50 + span % 500, false),
            };
            if name != "message" {
                *state.fates.entry(name).or_default() += 1;
            }
            (name, Duration::from_micros(delay), is_lost)
        };
        sleep(delay).await;
        (!is_lost, name == "message doubled")
    }

    fn delivered(&self, to: &str, bytes: &[u8]) {
        let now = self.clock.elapsed().as_nanos();
        let mut state = self.lock();
        state.trace.write_u128(now);
        state.trace.write(to.as_bytes());
        state.trace.write(bytes);
    }

    /// Whether a client's request arrives, or its answer.
    pub async fn reaches(&self, client: &str, address: &str) -> bool {
        self.carry(client, address).await.0
    }
}

/// One machine's access to the network.
pub struct Seen {
    /// The network.
    pub net: Net,
    /// The machine's address.
    pub from: String,
}

async fn deliver(net: Net, to: String, request: Vec<u8>) -> Result<Vec<u8>, Unreachable> {
    let Some(partition) = net.at(&to) else { return Err(Unreachable("it is off".into())) };
    net.delivered(&to, &request);
    partition.answer(request).await.map_err(|stopped| Unreachable(stopped.to_string()))
}

async fn silence() -> Result<Vec<u8>, Unreachable> {
    sleep(SILENCE).await;
    Err(Unreachable("it is silent".into()))
}

impl Peers for Seen {
    fn call(&self, address: &str, request: Vec<u8>) -> PeerFuture {
        let (net, from, to) = (self.net.clone(), self.from.clone(), address.to_owned());
        Box::pin(async move {
            let (arrives, is_doubled) = net.carry(&from, &to).await;
            if !arrives {
                return silence().await;
            }
            if is_doubled {
                let copy = deliver(net.clone(), to.clone(), request.clone());
                spawn(async move {
                    sleep(Duration::from_micros(draw() % 500_000)).await;
                    let _ = copy.await; // its answer is not needed
                });
            }
            let answer = deliver(net.clone(), to.clone(), request).await?;
            if !net.carry(&to, &from).await.0 {
                return silence().await;
            }
            Ok(answer)
        })
    }
}
