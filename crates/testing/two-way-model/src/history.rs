//! All short histories on a small tree, and long ones from seeds.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use random::Random;
use two_way::algorithm::conflicts::{self, Keep};
use two_way::algorithm::{Error, Limits, Round, control};

use crate::world::{Faults, TICK, World, finish};

/// How often each kind of event has happened.
pub type Counts = BTreeMap<&'static str, u64>;

/// The calls of short histories, on the tree of [`small_tree`].
const CALLS: [&str; 12] = [
    "write d/f 0 8",
    "write g 0 8",
    "write e/n 0 8",
    "chown g",
    "rm g",
    "rm d",
    "mkdir e/n",
    "mv g d/f",
    "mv d/f e/n",
    "ln g e/n",
    "mv d e/n",
    "mv e d/e",
];

/// The steps of a long history.
const STEPS: u32 = 60;

/// Two sites that both have the directories `d` and `e` and the files `d/f` and `g`.
pub(crate) fn small_tree() -> anyhow::Result<World> {
    let world = World::new(0);
    world.script("east mkdir d; east put d/f f; west mkdir e; west put g g")?;
    world.converge()?;
    world.turn()?;
    world.state().sites.iter_mut().for_each(|cluster| while cluster.reclaim(1_000) {});
    Ok(world)
}

/// Checks every history of up to `depth` calls at either site, with or without a turn between any two. Returns their number.
pub fn enumerate(depth: u32) -> anyhow::Result<u64> {
    extend(&small_tree()?, depth)
}

fn extend(past: &World, depth: u32) -> anyhow::Result<u64> {
    let mut count = 0;
    for (site, call) in CALLS.iter().flat_map(|call| [(0, call), (1, call)]) {
        let world = past.fork();
        if !world.state().call(site, call) {
            continue;
        }
        if depth > 1 {
            let later = world.fork();
            later.turn()?;
            count += extend(&world, depth - 1)? + extend(&later, depth - 1)?;
        }
        world.converge().with_context(|| world.state().log.join("\n"))?;
        count += 1;
    }
    Ok(count)
}

/// Runs and checks one long history.
pub fn run(seed: u64, counts: &mut Counts) -> anyhow::Result<()> {
    let mut history = History { world: World::new(seed), random: Random::new(!seed), counts };
    history.configure();
    let outcome = if seed.is_multiple_of(5) { history.one_writer() } else { history.two_writers() };
    let outcome = outcome.and_then(|()| history.end());
    outcome.with_context(|| {
        format!("{}\nHOLDFAST_SEEDS={seed}..{} repeats this", history.world.state().log.join("\n"), seed + 1)
    })
}

struct History<'a> {
    world: World,
    random: Random,
    counts: &'a mut Counts,
}

impl History<'_> {
    fn count(&mut self, event: &'static str, times: u64) {
        *self.counts.entry(event).or_default() += times;
    }

    fn configure(&mut self) {
        let (mut state, random) = (self.world.state(), &mut self.random);
        if random.percent(40) {
            state.limits =
                Limits { inodes: random.pick(&[2, 5]), pieces: random.pick(&[1, 3]), pieces_in_place: 1 };
        }
        state.encrypted = random.pick(&[None, None, Some(0), Some(1)]);
        state.sites[1].clock.0 += random.pick(&[0, 0, 60, -60]) * TICK;
        state.faults.failure = random.pick(&[0, 1, 3]);
    }

    fn turn(&mut self) -> anyhow::Result<Option<(usize, Round)>> {
        match self.world.turn() {
            Err(Error::Unavailable(_)) => {
                self.count("interrupted turns", 1);
                Ok(None)
            }
            outcome => Ok(Some(outcome?)),
        }
    }

    /// The other site becomes an exact copy without any conflict, and sends no data back.
    fn one_writer(&mut self) -> anyhow::Result<()> {
        // Replacing a file is reported as a conflict.
        self.world.state().limits.pieces_in_place = Limits::default().pieces_in_place;
        let writer = self.random.below(2) as usize;
        for _ in 0..STEPS {
            self.world.state().random_call(writer);
            if self.random.percent(12) {
                let before = self.world.tree(writer);
                if let Some((site, round)) = self.turn()? {
                    ensure!(
                        round.conflicts == 0 && (site != writer || round.bytes == 0),
                        "{round:?} with one writer"
                    );
                }
                ensure!(self.world.tree(writer) == before, "a turn changed the files of the only writer");
            }
        }
        let expected = self.world.tree(writer);
        self.finish_turn()?;
        ensure!(self.world.converge()? == expected, "the files of the only writer have changed");
        Ok(())
    }

    fn two_writers(&mut self) -> anyhow::Result<()> {
        let faults = Faults { race: self.random.pick(&[0, 30, 120]), ..self.world.state().faults };
        if self.random.percent(70) {
            self.world
                .script("east mkdir a; east mkdir a/b; west mkdir b; west write b/c 0 9000; east put d d")?;
            self.world.converge()?;
        }
        self.world.state().faults = faults;
        for _ in 0..STEPS {
            let site = self.random.below(2) as usize;
            match self.random.below(400) {
                0..50 => _ = self.turn()?,
                50..62 => _ = self.world.state().sites[site].reclaim(50),
                62..70 => self.world.state().sites[site].toggle_snapshot(),
                70..82 => self.resolve(site)?,
                82 => self.resync()?,
                _ => _ = self.world.state().random_call(site),
            }
        }
        self.world.state().sites[self.random.below(2) as usize].fsck()?;
        self.finish_turn()?;
        // Only an application or a resync in the middle of a merge can make a temporary name last.
        let is_parked = self.world.converge()?.keys().any(|path| path.contains(".holdfast-moving"));
        ensure!(!is_parked || faults.race + faults.failure > 0, "a temporary name remains");
        Ok(())
    }

    /// Finishes a turn that was interrupted, whose snapshot may be older than the last calls.
    fn finish_turn(&mut self) -> anyhow::Result<()> {
        self.world.state().faults = Faults::default();
        let was_interrupted = self
            .world
            .state()
            .log
            .iter()
            .rfind(|line| line.starts_with('}'))
            .is_some_and(|line| line.contains("Err"));
        if was_interrupted { self.turn().map(drop) } else { Ok(()) }
    }

    fn resolve(&mut self, site: usize) -> anyhow::Result<()> {
        let Some(conflict) = self.world.conflicts(site)?.pop() else { return Ok(()) };
        let (before, keep) = (self.world.tree(site), self.random.pick(&[Keep::Winner, Keep::Loser]));
        self.world.state().log.push(format!("site {site} resolves {} with {keep:?}", conflict.id));
        match finish(conflicts::resolve(&self.world.leader(site), conflict.id, keep)) {
            Err(Error::Refused(_)) => {}
            outcome => self.count("resolutions", outcome.map(|_| 1)?),
        }
        let after = self.world.tree(site);
        self.world.state().versions.discard(&before, &after);
        Ok(())
    }

    fn resync(&mut self) -> anyhow::Result<()> {
        self.count("resyncs", 1);
        self.world.state().log.push("resync".into());
        Ok((0..2).try_for_each(|site| finish(control::resync(&self.world.leader(site))))?)
    }

    /// Nothing is sent any more, the ledger has only IDs, and the end of the replication leaves nothing.
    fn end(&mut self) -> anyhow::Result<()> {
        for _ in 0..2 {
            let (_, round) = self.world.turn()?;
            ensure!(round == Round::default(), "{round:?} between equal sites");
        }
        for conflict in self.world.conflicts(0)? {
            self.count(conflict.report.rule.name(), 1);
        }
        let (races, site) = (self.world.state().races, self.random.below(2) as usize);
        self.count("calls during a turn", races);
        let files = self.world.tree(site).len();
        self.world.state().sites[site].check_ledger(1 + 2 * files)?;
        finish(control::delete(&self.world.leader(site)))?;
        let cluster = &mut self.world.state().sites[site];
        while cluster.reclaim(1_000) {}
        cluster.check_ledger(0)?;
        cluster.fsck()
    }
}
