//! A story is a history of one conflict, written as text: both sites change their files while they are apart, and administrators
//! resolve what the merge reports. It is checked against all [properties](crate::properties).
//!
//! Its four parts are separated by ` | `, and the sites converge after each:
//!
//! 1. Calls that prepare the common files. `turn` changes which site merges, and `slowly` makes small steps with failing I/O.
//! 2. Calls at both sites, such as `east rm d; west mv d e/a`.
//! 3. `east close 0` makes the winner of the first conflict private.
//! 4. `east keep 0 winner; west keep 0 loser` resolves it.

mod draw;

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Context, bail};
use two_way::algorithm::conflicts::{self, Conflict, Keep};
use two_way::algorithm::{Error, Limits, Rule};

use crate::history::Counts;
use crate::properties::access::Grants;
use crate::properties::{Property, Sides, Verdict, survival};
use crate::view::{Observer, View};
use crate::world::{NAMES, World, finish};

/// The files with which every story begins. `p` is private, and anyone may write to `t` and `g`.
const START: &str = "east mkdir d; east write d/f 0 8; east mkdir d/s; east write d/s/f 0 8; west mkdir e; \
    west write g 0 8; west give g 1; west chmod g 666; east mkdir t; east chmod t 1777; \
    west mkdir p; west give p 1; west chmod p 700; west write p/f 0 8; west give p/f 1";

/// Two equal sites with the files of [`START`].
pub(crate) fn start() -> anyhow::Result<World> {
    let world = World::new(0);
    world.script(START)?;
    world.converge()?;
    world.turn()?;
    Ok(world)
}

/// Checks the stories of these seeds. An error has the shortest story that fails in the same way.
pub fn check_stories(seeds: impl IntoIterator<Item = u64>, counts: &mut Counts) -> anyhow::Result<()> {
    let (start, mut failures) = (start()?, Vec::new());
    for seed in seeds {
        let story = Story::draw(&start, seed);
        match story.run(&start, counts) {
            Ok(verdict) if verdict.violations.is_empty() => {}
            outcome => failures.push(format!("seed {seed}: {}", story.explain(&start, outcome))),
        }
        if failures.len() == FAILURES_MAX {
            break;
        }
    }
    if failures.is_empty() { Ok(()) } else { bail!("{}", failures.join("\n")) }
}

/// A run ends after so many failures.
const FAILURES_MAX: usize = 20;

#[derive(Clone, Default)]
pub(crate) struct Story([Vec<String>; 4]);

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.each_ref().map(|part| part.join("; ")).join(" | "))
    }
}

impl From<&str> for Story {
    fn from(text: &str) -> Story {
        let mut parts = text.split('|');
        Story(std::array::from_fn(|_| {
            let lines = parts.next().unwrap_or_default().split(';').map(str::trim);
            lines.filter(|line| !line.is_empty()).map(String::from).collect()
        }))
    }
}

/// The site of a line, and the rest.
fn split(line: &str) -> (usize, &str) {
    let (site, rest) = line.split_once(' ').unwrap_or((line, ""));
    (usize::from(site == NAMES[1]), rest)
}

impl Story {
    /// Calls that fail are skipped, so any part of a story is a story.
    pub(crate) fn run(&self, start: &World, counts: &mut Counts) -> anyhow::Result<Verdict> {
        let mut run = Run {
            world: start.fork(),
            observer: Observer::default(),
            grants: Grants::default(),
            verdict: Verdict::default(),
            conflicts: Vec::new(),
        };
        let [before, apart, closings, resolutions] = &self.0;
        let is_slow = run.prepare(before)?;
        let common = run.observer.meet(&run.world.state().sites);
        let [east, west, merged] = run.merge(apart, is_slow)?;
        let sides = [(&east, &west), (&west, &east)].map(|(ours, theirs)| Sides {
            common: &common,
            ours,
            theirs,
            merged: &merged,
        });
        sides.into_iter().for_each(|sides| survival::check_merge(sides, &mut run.verdict));
        for conflict in &run.conflicts {
            *counts.entry(conflict.report.rule.name()).or_default() += 1;
        }
        if !run.conflicts.is_empty() {
            run.close(closings, sides)?;
            *counts.entry("resolved at both sites").or_default() += run.resolve(resolutions)?;
        }
        for property in &run.verdict.demands {
            *counts.entry(property.name()).or_default() += 1;
        }
        Ok(run.verdict)
    }

    /// Drops lines for as long as the story fails in the same way. Returns what is left, and how it fails.
    fn explain(mut self, start: &World, mut outcome: anyhow::Result<Verdict>) -> String {
        let kind = |outcome: &anyhow::Result<Verdict>| -> Option<Option<Property>> {
            outcome.as_ref().ok().map(|verdict| verdict.violations.first().map(|first| first.property))
        };
        loop {
            let places = (0..4).flat_map(|part| (0..self.0[part].len()).map(move |line| (part, line)));
            let shorter = places.into_iter().find_map(|(part, line)| {
                let mut story = self.clone();
                story.0[part].remove(line);
                let next = story.run(start, &mut Counts::new());
                (kind(&next) == kind(&outcome)).then_some((story, next))
            });
            let Some(shorter) = shorter else { break };
            (self, outcome) = shorter;
        }
        match outcome {
            Ok(verdict) => format!("`{self}`: {}", verdict.violations[0]),
            Err(error) => format!("`{self}`: {error:#}"),
        }
    }
}

struct Run {
    world: World,
    observer: Observer,
    grants: Grants,
    verdict: Verdict,
    /// Those of the first merge.
    conflicts: Vec<Conflict>,
}

impl Run {
    fn call(&self, line: &str) -> bool {
        let (site, call) = split(line);
        self.world.state().call(site, call)
    }

    /// Returns whether the merge is to go slowly.
    fn prepare(&self, lines: &[String]) -> anyhow::Result<bool> {
        if lines.iter().filter(|line| line.contains(' ') && self.call(line)).count() > 0 {
            self.world.converge()?;
        }
        if lines.iter().any(|line| line == "turn") {
            self.world.turn()?;
        }
        Ok(lines.iter().any(|line| line == "slowly"))
    }

    /// Returns the files of each site before the merge, and those of both after it.
    fn merge(&mut self, lines: &[String], is_slow: bool) -> anyhow::Result<[View; 3]> {
        lines.iter().for_each(|line| _ = self.call(line));
        let [east, west] = [0, 1].map(|site| self.observer.learn(&self.world.state().sites, site));
        self.grants.add(&east);
        self.grants.add(&west);
        if is_slow {
            self.world.state().limits = Limits { inodes: 2, ..Limits::default() };
            self.world.state().faults.failure = 3;
            for _ in 0..4 {
                match self.world.turn() {
                    Ok(_) | Err(Error::Unavailable(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        let merged = self.converge()?;
        self.grants.check(&merged, &mut self.verdict);
        self.conflicts = self.world.conflicts(0)?;
        self.conflicts.sort_by_key(|conflict| conflict.id);
        Ok([east, west, merged])
    }

    fn converge(&mut self) -> anyhow::Result<View> {
        self.world.converge()?;
        let sites = &self.world.state().sites;
        let view = self.observer.look_at_both(sites);
        self.observer.follow(sites, &view);
        Ok(view)
    }

    /// The site of a line, its conflict, and its last word.
    fn parse<'a>(&self, line: &'a str) -> anyhow::Result<(usize, Conflict, &'a str)> {
        let (site, rest) = split(line);
        let number: usize = rest.split(' ').nth(1).context("a conflict needs a number")?.parse()?;
        let last = rest.rsplit(' ').next().unwrap_or_default();
        Ok((site, self.conflicts[number % self.conflicts.len()].clone(), last))
    }

    /// Closes a file for all but its owner. That is meant for every version that has competed for its name, unless that
    /// may still get another name, which nobody has closed, or a resolution may move the file away from the name.
    fn close(&mut self, lines: &[String], sides: [Sides<'_>; 2]) -> anyhow::Result<()> {
        for line in lines {
            let (site, conflict, _) = self.parse(line)?;
            let path = String::from_utf8(conflict.report.winner.path)?;
            let Some(item) = sides[0].merged.get(&path[1..]).filter(|item| item.is_in_place()) else {
                continue;
            };
            let mode = item.attr.mode & 0o700;
            self.world.state().call(site, &format!("chmod {} {mode:o}", item.path));
            self.grants.revoke(item);
            let may_move = self.conflicts.iter().any(|other| {
                other.report.rule == Rule::Rename && other.report.winner.path == path.as_bytes()
            });
            for sides in sides.into_iter().filter(|_| !item.is_directory() && !may_move) {
                let rivals = sides.ours.names_of(item).flat_map(|name| sides.rivals(name));
                rivals
                    .filter(|rival| !rival.is_directory() && !sides.competes_elsewhere(rival, item))
                    .for_each(|rival| self.grants.revoke(rival));
            }
            let view = self.converge()?;
            self.grants.add(&view);
        }
        Ok(())
    }

    /// Returns how many conflicts both sites have resolved.
    fn resolve(&mut self, lines: &[String]) -> anyhow::Result<u64> {
        let unresolved = self.observer.look(&self.world.state().sites, 0);
        let mut resolved = [BTreeSet::new(), BTreeSet::new()];
        for line in lines {
            let (site, conflict, choice) = self.parse(line)?;
            let keep = if choice == "loser" { Keep::Loser } else { Keep::Winner };
            let before = self.world.tree(site);
            match finish(conflicts::resolve(&self.world.leader(site), conflict.id, keep)) {
                Err(Error::Refused(_) | Error::NoConflict(_)) => continue,
                outcome => outcome?,
            };
            resolved[site].insert(conflict.id);
            let after = self.world.tree(site);
            self.world.state().versions.discard(&before, &after);
            let view = self.observer.look(&self.world.state().sites, site);
            match (conflict.report.rule, keep) {
                // The administrator has asked for this owner and mode, as with chown and chmod.
                (Rule::Attributes, Keep::Loser) => self.grants.add(&view),
                _ => self.grants.check(&view, &mut self.verdict),
            }
        }
        if resolved.iter().any(|ids| !ids.is_empty()) {
            let views = [0, 1].map(|site| self.observer.look(&self.world.state().sites, site));
            let merged = self.converge()?;
            survival::check_resolutions(
                &unresolved,
                views.each_ref(),
                resolved[0] == resolved[1],
                &merged,
                &mut self.verdict,
            );
            self.grants.check(&merged, &mut self.verdict);
        }
        Ok(resolved[0].intersection(&resolved[1]).count() as u64)
    }
}
