//! Git, Vim, rsync and a Maildir at both sites of a two-way volume, while the link comes and goes.
//!
//! `HOLDFAST_LOAD_SECONDS` sets the duration. With `--long` it is ten minutes, and the suite has no time limit.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::Random;
use tooling::tree;

use super::two_way::{check_equal, conflicts, shell};
use crate::harness::sites::{Options, Site, Sites, poll};
use crate::system::{Run, Tally, seconds_in};

const WORK: &str = "cd /mnt/docs; exec python3 /run/work.py";

/// One repository with a branch and a work tree for each site.
const SET_UP: &str = "mkdir -p texts backups mirrors uploads Maildir/{tmp,new,cur}
    for name in {east,west,shared}-{0,1,2} journal; do echo start > texts/$name; done
    git init -q repository; cd repository
    git config user.name Test; git config user.email test@example.com; git config gc.autoDetach false
    git commit -q --allow-empty -m Start
    for site in east west; do git worktree add -q -b $site ../work-$site; done";

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let duration = seconds_in("HOLDFAST_LOAD_SECONDS", run.size(30, 30, 600))?;
    let sites = Sites::start(&run.scratch("sites")?, &tree::holdfast(), Options::default())?;
    set_up(&sites)?;
    tally.test("sites", "real programs at both sites lose nothing while the link comes and goes", || {
        let log = work(&sites, run.seed, duration);
        log.and_then(|log| check(&sites, &log)).with_context(|| format!("with seed {}", run.seed))
    });
    Ok(())
}

fn set_up(sites: &Sites) -> anyhow::Result<()> {
    for (site, role) in [(sites.east(), "arbiter"), (sites.west(), "member")] {
        let other = site.other().name;
        site.holdfast("volume create docs --size 2GiB --consistency cached")?;
        site.holdfast(&format!("replication create team docs --site {other} --role {role} --rpo 7d"))?;
        site.mount("docs", "--shared")?;
        std::fs::write(site.machine.path("/run/work.py"), include_str!("programs/work.py"))?;
    }
    shell(sites.east(), SET_UP)?;
    sync(sites)
}

fn sync(sites: &Sites) -> anyhow::Result<()> {
    sites.on_both(|site| poll("synced", || Ok(site.holdfast("replication sync team").ok())).map(drop))
}

/// Returns what the programs of both sites have logged.
fn work(sites: &Sites, seed: u64, duration: Duration) -> anyhow::Result<String> {
    let both = [sites.east(), sites.west()];
    let start = |site: Site<'_>| site.machine.spawn(&format!("{WORK} {} {seed}", site.name));
    allow_steps(sites)?;
    let jobs = [start(both[0])?, start(both[1])?];
    let (mut random, mut log, mut outages) = (Random::new(seed), String::new(), 0);
    let end = Instant::now() + duration;
    while outages < 2 || Instant::now() < end {
        allow_steps(sites)?;
        sync(sites)?;
        allow_steps(sites)?;
        // The link fails at a random point of a round.
        let mut round = random.pick(&both).spawn_holdfast("replication sync team")?;
        std::thread::sleep(Duration::from_millis(random.below(1_500)));
        sites.cut()?;
        for site in both {
            // An editor overwrites what arrives between its read and its save, as it would overwrite a local user's save.
            poll("apart", || Ok((!site.link()?.link.connected && !is_merging(site)?).then_some(())))?;
        }
        let first = random.pick(&both);
        for site in [first, first.other()] {
            log += &site.machine.run(&format!("{WORK} {} {} shared", site.name, random.draw()))?;
        }
        allow_steps(sites)?;
        sites.heal()?;
        round.wait()?;
        outages += 1;
    }
    sites.on_both(|site| site.machine.run("touch /run/stop").map(drop))?;
    for job in jobs {
        log += &job.finish()?;
    }
    sync(sites)?;
    sync(sites)?;
    println!("{outages} outages, {} conflicts", conflicts(sites.east())?.len());
    Ok(log)
}

/// Lets each program take a few more steps. Without a limit, each round on a busy machine would take longer than the last.
fn allow_steps(sites: &Sites) -> anyhow::Result<()> {
    sites.on_both(|site| site.machine.run("printf .... >> /run/steps").map(drop))
}

/// A merge begins with the snapshot `two-way-N-received`, and ends with `two-way-N`.
fn is_merging(site: Site<'_>) -> anyhow::Result<bool> {
    let list = site.holdfast("snapshot list")?;
    let names: Vec<&str> = list.split_whitespace().collect();
    Ok(names.iter().filter_map(|name| name.strip_suffix("-received")).any(|offer| !names.contains(&offer)))
}

fn check(sites: &Sites, log: &str) -> anyhow::Result<()> {
    let logged = |verb: &str| BTreeSet::from_iter(log.lines().filter_map(|line| line.strip_prefix(verb)));
    let (saved, removed, commits) = (logged("saved "), logged("removed "), logged("commit "));
    println!("{} versions saved, {} removed, {} commits", saved.len(), removed.len(), commits.len());
    for kind in ["text", "shared", "upload", "mail"] {
        let prefix = format!("version-{kind}-");
        ensure!(saved.iter().any(|word| word.starts_with(&prefix)), "no {kind} was saved");
    }
    ensure!(!commits.is_empty() && !logged("collected ").is_empty(), "git has not committed and collected");
    ensure!(!conflicts(sites.east())?.is_empty(), "the sites never changed the same file");
    check_equal(sites)?;
    sites.on_both(|site| {
        check_versions(site, saved.difference(&removed).copied())?;
        std::fs::write(site.machine.path("/run/commits"), Vec::from_iter(commits.clone()).join("\n") + "\n")?;
        let script = format!(
            "diff -r /var/lib/source/mirror mirrors/{}
             cd repository; git fsck --full --strict --no-dangling
             git rev-list --objects --quiet --stdin < /run/commits",
            site.name
        );
        shell(site, &script).map(drop)
    })
}

/// Only what both sites edit may be a loser. Everything else is where its program expects it.
fn check_versions<'a>(site: Site<'_>, expected: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
    let text = shell(
        site,
        r"grep -rhao 'version-[a-z0-9-]*\.' texts uploads Maildir/{new,cur}
          grep -rhao 'version-shared-[a-z0-9-]*\.' .holdfast-conflicts",
    )?;
    let found: BTreeSet<&str> = text.lines().collect();
    let missing: Vec<&str> = expected.filter(|word| !found.contains(word)).collect();
    ensure!(missing.is_empty(), "{} lacks {missing:?}", site.name);
    Ok(())
}
