//! Two sites, and the I/O through which the merge reaches them. Any I/O may fail, or be overtaken by an application's call.

use std::future::poll_fn;
use std::ops::Range;
use std::task::{Context, Poll, Waker};

use anyhow::{Context as _, bail, ensure};
use namespace::two_way::TwoWayChange;
use namespace::wire::{Reader, Wire};
use namespace::{Answer, Command, ExtentRow, Query, Reply};
use parking_lot::{Mutex, MutexGuard};
use random::Random;
use two_way::algorithm::conflicts::{self, Conflict};
use two_way::algorithm::protocol::{Request, Response};
use two_way::algorithm::{
    Error, Io, Limits, Metadata, Peer, Round, Rule, Side, Site, SiteNames, Storage, control,
};
use types::{Nanos, VolumeId};

use crate::calls::{self, Versions};
use crate::cluster::{Cluster, VOLUME};
use crate::tree::Tree;

pub(crate) const NAMES: [&str; 2] = ["east", "west"];

/// The time between two calls of applications.
pub(crate) const TICK: i64 = 1_000_000_000;

/// A turn with more I/O than this does not end.
const IO_MAX: u64 = 100_000;

/// Chances per 1,000.
#[derive(Clone, Copy, Default)]
pub(crate) struct Faults {
    /// An I/O fails, before or after it takes effect.
    pub(crate) failure: u64,
    /// An application makes a call just before a command of the merge; a fifth as often before other I/O.
    pub(crate) race: u64,
    /// A byte of the peer's response is changed.
    pub(crate) garbage: u64,
    /// The I/O with this number fails after it has taken effect.
    pub(crate) crash_at: Option<u64>,
}

#[derive(Clone)]
pub(crate) struct State {
    pub(crate) sites: [Cluster; 2],
    pub(crate) versions: Versions,
    pub(crate) random: Random,
    pub(crate) limits: Limits,
    pub(crate) faults: Faults,
    /// The site that stores nothing inline, as an encrypted one does.
    pub(crate) encrypted: Option<usize>,
    /// The I/Os of the current turn.
    pub(crate) io: u64,
    pub(crate) races: u64,
    pub(crate) log: Vec<String>,
    last_path: String,
}

impl State {
    pub(crate) fn call(&mut self, site: usize, call: &str) -> bool {
        self.sites.iter_mut().for_each(|cluster| cluster.clock.0 += TICK);
        let is_done = self.versions.call(&mut self.sites[site], call);
        self.log.extend(is_done.then(|| format!("{} {call}", NAMES[site])));
        is_done
    }

    pub(crate) fn random_call(&mut self, site: usize) -> bool {
        let call = calls::draw(&self.sites[site], &mut self.random, &mut self.last_path);
        self.call(site, &call)
    }

    fn chance(&mut self, per_mille: u64) -> bool {
        self.random.below(1_000) < per_mille
    }
}

pub(crate) struct World(Mutex<State>);

/// Runs a future whose I/O never waits.
pub(crate) fn finish<T>(future: impl Future<Output = T>) -> T {
    let (mut future, mut context) = (std::pin::pin!(future), Context::from_waker(Waker::noop()));
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
            return value;
        }
    }
}

impl World {
    /// Two empty volumes that have not exchanged anything yet.
    pub(crate) fn new(seed: u64) -> World {
        let world = World(Mutex::new(State {
            sites: [0, 1].map(Cluster::start),
            versions: Versions::default(),
            random: Random::new(seed),
            limits: Limits::default(),
            faults: Faults::default(),
            encrypted: None,
            io: 0,
            races: 0,
            log: Vec::new(),
            last_path: String::new(),
        }));
        for (site, side) in [Side::Arbiter, Side::Member].into_iter().enumerate() {
            world.state().sites[site].clock = Nanos(1_000_000 * TICK);
            finish(control::create(&world.leader(site), side)).expect("an empty volume can be replicated");
        }
        world
    }

    pub(crate) fn fork(&self) -> World {
        World(Mutex::new(self.state().clone()))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn leader(&self, site: usize) -> Leader<'_> {
        Leader(self, site)
    }

    pub(crate) fn tree(&self, site: usize) -> Tree {
        self.state().sites[site].tree()
    }

    pub(crate) fn conflicts(&self, site: usize) -> anyhow::Result<Vec<Conflict>> {
        Ok(finish(conflicts::list(&self.leader(site), 0, u16::MAX))?.0)
    }

    /// Runs calls such as `east mv a b; west rm a`, which must succeed.
    pub(crate) fn script(&self, script: &str) -> anyhow::Result<()> {
        for line in script.split("; ") {
            let (site, call) = line.split_once(' ').context("a call needs a site")?;
            ensure!(self.state().call(usize::from(site == NAMES[1]), call), "`{line}` failed");
        }
        Ok(())
    }

    /// Lets the site whose turn it is take it. Returns that site.
    pub(crate) fn turn(&self) -> Result<(usize, Round), Error> {
        self.state().io = 0;
        self.state().log.push("turn {".into());
        let outcome = (0..2).find_map(|site| {
            let port = Port::new(self, site);
            let round =
                finish(two_way::algorithm::take_turn(port.site(), &Port::new(self, 1 - site))).transpose()?;
            Some(round.map(|round| (site, round)))
        });
        self.state().log.push(format!("}} {outcome:?}"));
        outcome.unwrap_or_else(|| Err(Error::Refused("each site waits for the other".into())))
    }

    /// Takes three turns without faults. Both sites must then have the same files, with all versions.
    pub(crate) fn converge(&self) -> anyhow::Result<Tree> {
        self.state().faults = Faults::default();
        self.turn()?;
        self.turn()?;
        let (site, round) = self.turn()?;
        // The old inode of a file that the third turn has replaced needs a fourth.
        if round.conflicts > 0
            && self.conflicts(site)?.iter().any(|conflict| conflict.report.rule == Rule::Replaced)
        {
            self.turn()?;
        }
        let (east, west) = (self.tree(0), self.tree(1));
        if let Some(path) = east.keys().chain(west.keys()).find(|path| east.get(*path) != west.get(*path)) {
            bail!("the sites differ in {path}: {:?} and {:?}", east.get(path), west.get(path));
        }
        self.state().versions.check(&east)?;
        Ok(east)
    }
}

/// A site's metadata for administrators, without faults.
pub(crate) struct Leader<'a>(&'a World, usize);

impl Metadata for Leader<'_> {
    fn volume(&self) -> VolumeId {
        VOLUME
    }

    fn read(&self, query: Query) -> Io<'_, Answer> {
        Box::pin(async move { Ok(self.0.state().sites[self.1].ask(&query)) })
    }

    fn change(&self, change: TwoWayChange) -> Io<'_, Reply> {
        Box::pin(async { Ok(self.0.state().sites[self.1].run(Command::TwoWay(VOLUME, change))) })
    }
}

/// A site for its replicator.
struct Port<'a> {
    world: &'a World,
    site: usize,
    names: SiteNames,
}

impl<'a> Port<'a> {
    fn new(world: &'a World, site: usize) -> Port<'a> {
        Port { world, site, names: SiteNames { ours: NAMES[site].into(), theirs: NAMES[1 - site].into() } }
    }

    fn site(&self) -> Site<'_> {
        Site { metadata: self, storage: self, names: &self.names, limits: self.world.state().limits }
    }

    fn io<'f, T>(&'f self, is_command: bool, work: impl FnOnce(&mut Cluster) -> T + Send + 'f) -> Io<'f, T> {
        // Concurrent steps of the merge overtake each other.
        let delay = poll_fn(|context| match self.world.state().chance(200) {
            true => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
            false => Poll::Ready(()),
        });
        Box::pin(async move {
            delay.await;
            let mut state = self.world.state();
            let Faults { failure, race, crash_at, .. } = state.faults;
            state.io += 1;
            if state.io > IO_MAX {
                return Err(Error::Refused("the turn does not end".into()));
            }
            if state.chance(if is_command { race } else { race / 5 }) {
                state.races += u64::from(state.random_call(self.site));
            }
            let result = (!state.chance(failure)).then(|| work(&mut state.sites[self.site]));
            let is_lost = state.chance(failure) || crash_at == Some(state.io);
            result.filter(|_| !is_lost).ok_or_else(|| Error::Unavailable("fault".into()))
        })
    }
}

impl Metadata for Port<'_> {
    fn volume(&self) -> VolumeId {
        VOLUME
    }

    fn read(&self, query: Query) -> Io<'_, Answer> {
        self.io(false, move |cluster| cluster.ask(&query))
    }

    fn change(&self, change: TwoWayChange) -> Io<'_, Reply> {
        self.io(true, |cluster| cluster.call(Command::TwoWay(VOLUME, change)))
    }
}

impl Storage for Port<'_> {
    fn load(&self, extent: ExtentRow, range: Range<u32>) -> Io<'_, Vec<u8>> {
        self.io(false, move |cluster| {
            cluster.extents[&extent.id][range.start as usize..range.end as usize].to_vec()
        })
    }

    fn seal<'a>(&'a self, bytes: &'a [u8]) -> Io<'a, Vec<ExtentRow>> {
        // As on a fragmented disk.
        self.io(false, |cluster| bytes.chunks(8_192).map(|part| cluster.seal(part)).collect())
    }

    fn may_inline(&self) -> bool {
        self.world.state().encrypted != Some(self.site)
    }

    fn flush_mounts(&self) -> Io<'_, bool> {
        self.io(false, |_| true)
    }

    fn settle(&self) -> Io<'_, ()> {
        let is_busy = self.world.state().faults.race > 0;
        self.io(false, move |cluster| _ = is_busy && cluster.reclaim(10))
    }
}

impl Peer for Port<'_> {
    fn ask(&self, request: Request) -> Io<'_, Response> {
        Box::pin(async {
            let mut bytes = Vec::new();
            two_way::algorithm::answer(self.site(), request).await?.write(&mut bytes);
            let mut state = self.world.state();
            let (garbage, at) = (state.faults.garbage, state.random.below(bytes.len() as u64));
            if state.chance(garbage) {
                bytes[at as usize] ^= 1 << state.random.below(8);
            }
            Reader::new(&bytes).whole().map_err(|_| Error::Malformed("undecodable"))
        })
    }
}
