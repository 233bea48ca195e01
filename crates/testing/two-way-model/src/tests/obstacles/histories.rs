//! Random calls at both sites, while new data is damaged and repaired, and replicators crash.

use anyhow::{Context, ensure};
use random::Random;
use two_way::algorithm::{Limits, take_turn};

use super::{Port, Sites};
use crate::tests::{play_until_seen, with_bug};
use crate::world::{TICK, finish};

const STEPS: u32 = 120;

/// Makes a random call, and may damage what it writes.
fn call(sites: &Sites, site: usize, random: &mut Random) {
    let newest = || sites.world.state().sites[site].extents.keys().last().copied();
    let before = newest();
    sites.world.state().random_call(site);
    if newest() != before && random.percent(50) {
        sites.world.state().log.push("damaged".into());
        sites.trouble(site).damaged.extend(newest());
    }
}

/// Returns how many files are skipped before the last repair.
fn run(sites: &Sites, seed: u64) -> anyhow::Result<u64> {
    let mut random = Random::new(!seed);
    sites.world.state().random = Random::new(seed);
    sites.world.state().limits =
        Limits { inodes: random.pick(&[2, 256]), pieces: random.pick(&[1, 1_024]), ..Limits::default() };
    for _ in 0..STEPS {
        let site = random.below(2) as usize;
        match random.below(100) {
            0..40 => {
                sites.world.state().sites.iter_mut().for_each(|cluster| cluster.clock.0 += TICK / 100);
                let outcome = finish(take_turn(Port(sites, site).site(), &Port(sites, 1 - site)));
                sites.world.state().log.push(format!("step of site {site}: {outcome:?}"));
            }
            40..44 => sites.trouble(site).crash_in = Some(random.below(12) as u32),
            44 => sites.trouble(site).damaged.clear(),
            _ => call(sites, site, &mut random),
        }
    }
    (0..2).for_each(|site| sites.trouble(site).crash_in = None);
    (0..3).for_each(|_| _ = sites.run());
    sites.world.script("east put last-east 1; west put last-west 2")?;
    let error = sites.run().or(sites.run());
    ensure!(error.is_none() && sites.has(0, "last-west") && sites.has(1, "last-east"), "stalled: {error:?}");
    let skipped = finish(two_way::algorithm::skipped_files(&Port(sites, 0)))?.count;
    (0..2).for_each(|site| sites.trouble(site).damaged.clear());
    sites.check_recovers().map(|()| skipped)
}

#[test]
fn damage_stops_nothing_and_loses_no_version() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    play_until_seen(20, &["skipped files"], |seeds, counts| {
        for seed in seeds {
            let sites = Sites::new()?;
            *counts.entry("skipped files").or_default() += run(&sites, seed).with_context(|| {
                format!(
                    "{}\nHOLDFAST_SEEDS={seed}..{} repeats this",
                    sites.world.state().log.join("\n"),
                    seed + 1
                )
            })?;
        }
        Ok(())
    })
}
