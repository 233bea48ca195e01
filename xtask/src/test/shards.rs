//! Divides the full tier into shards. They depend only on the catalog and the table of durations.

use anyhow::{Context, ensure};
use tooling::suite::Tier;
use tooling::turn::SUITES_MAX;

use super::catalog::{Entry, Kind};
use super::durations::Durations;

/// The most seconds that the suites of a shard may take.
pub const SHARD_MAX: u64 = 15 * 60;

/// Shards are filled only this far, because times vary.
const FILLED_TO: u64 = SHARD_MAX * 4 / 5;

/// The value of `--shard`.
#[derive(Clone, Copy, Debug)]
pub struct Shard {
    number: usize,
    count: usize,
}

impl Shard {
    /// Parses `K/N`.
    pub fn parse(text: &str) -> anyhow::Result<Shard> {
        let shard = text.split_once('/').and_then(|(number, count)| {
            Some(Shard { number: number.parse().ok()?, count: count.parse().ok()? })
        });
        shard
            .filter(|shard| (1..=shard.count).contains(&shard.number))
            .context("expected K/N, as `cargo xtask test --shards` prints it")
    }

    /// Its suites. A wrong count is an error, because a loop over it would leave suites out.
    pub fn suites<'a>(self, catalog: &'a [Entry], durations: &Durations) -> anyhow::Result<Vec<&'a Entry>> {
        let mut shards = plan(catalog, durations);
        let count = shards.len();
        ensure!(count == self.count, "there are {count} shards; `cargo xtask test --shards` lists them");
        Ok(shards.swap_remove(self.number - 1))
    }
}

/// Prints each shard with its expected time and its suites.
pub fn print(catalog: &[Entry], durations: &Durations) {
    let shards = plan(catalog, durations);
    for (number, shard) in (1..).zip(&shards) {
        let names: Vec<&str> = shard.iter().map(|entry| entry.suite.name.as_str()).collect();
        let minutes = seconds(shard.iter().copied(), durations, Tier::Full).div_ceil(60);
        println!("{number}/{} {minutes} min: {}", shards.len(), names.join(" "));
    }
}

/// Puts each suite into the first shard that has room and needs the same builds.
fn plan<'a>(catalog: &'a [Entry], durations: &Durations) -> Vec<Vec<&'a Entry>> {
    let builds = |entry: &Entry| match entry.kind {
        Kind::Unit { .. } | Kind::DocTests => Kind::Verify,
        _ => entry.kind.clone(),
    };
    let mut shards: Vec<Vec<&Entry>> = Vec::new();
    for entry in catalog.iter().filter(|entry| entry.suite.tier <= Tier::Full) {
        let fits = |shard: &[&Entry]| {
            builds(shard[0]) == builds(entry)
                && shard[0].suite.exclusive == entry.suite.exclusive
                && seconds(shard.iter().copied().chain([entry]), durations, Tier::Full) <= FILLED_TO
        };
        match shards.iter_mut().find(|shard| fits(shard)) {
            Some(shard) => shard.push(entry),
            None => shards.push(vec![entry]),
        }
    }
    shards
}

/// How long these suites take when they are scheduled in this order.
pub fn seconds<'a>(suites: impl IntoIterator<Item = &'a Entry>, durations: &Durations, tier: Tier) -> u64 {
    // When each lane becomes free, in ascending order.
    let mut lanes = [0; SUITES_MAX];
    for Entry { suite, .. } in suites {
        let takes = durations.of(&suite.name, tier);
        if suite.exclusive {
            lanes = [lanes[SUITES_MAX - 1] + takes; SUITES_MAX];
        } else {
            lanes[0] += takes;
            lanes.sort_unstable();
        }
    }
    lanes[SUITES_MAX - 1]
}

#[cfg(test)]
mod tests {
    use tooling::suite::Suite;

    use super::{Durations, Entry, Kind, Shard, Tier};

    #[test]
    fn each_suite_of_the_full_tier_is_in_one_shard_with_room_for_it() -> anyhow::Result<()> {
        let entry = |name: &str| {
            let suite = Suite::new(name, if name == "long" { Tier::Long } else { Tier::Full });
            Entry {
                suite: Suite { exclusive: name.starts_with('x'), ..suite },
                kind: Kind::System,
                number: 0,
            }
        };
        let catalog = ["a", "b", "x1", "c", "x2", "unlisted", "long"].map(entry);
        let durations = Durations::default().with("a - 700\nb - 400\nc - 400\nx1 - 400\nx2 - 400")?;
        let names = |shard| {
            let suites = Shard::parse(shard)?.suites(&catalog, &durations)?;
            anyhow::Ok(suites.iter().map(|entry| entry.suite.name.as_str()).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(
            [names("1/4")?, names("2/4")?, names("3/4")?, names("4/4")?],
            ["a b unlisted", "x1", "c", "x2"]
        );
        assert!(["0/4", "5/4", "1/3", "1", "a/4"].into_iter().all(|bad| names(bad).is_err()));
        Ok(())
    }
}
