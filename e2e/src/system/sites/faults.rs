//! The link, a replicator or a leader fails at the start, in the middle and at the end of a round, and during a demotion.

use anyhow::ensure;
use status::replication::ReplicationRole;
use tooling::tree;

use crate::harness::machines::DEADLINE;
use crate::harness::sites::{Options, Process, Site, Sites, poll};
use crate::harness::wait;
use crate::system::{Run, Tally};

/// The new data of each round, which takes six seconds at the limit.
const ROUND_BYTES: u64 = 18 << 20;
const LIMIT: &str = "3MiB";

/// The percentages of a round at which a fault strikes.
const MOMENTS: [u64; 3] = [0, 60, 100];

/// A round that started over at 60 % would send more than this percentage of its data.
const SENT_MAX: u64 = 150;

#[derive(Clone, Copy, Debug)]
enum Victim {
    Link,
    Primary(Process),
    Secondary(Process),
}

/// Fails the link and the replicators.
pub fn of_transport(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    fail(
        run,
        tally,
        "a round outlives its link and replicators",
        &[Victim::Link, Victim::Primary(Process::Replicator), Victim::Secondary(Process::Replicator)],
    )
}

/// Fails the metadata leaders.
pub fn of_leaders(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    fail(
        run,
        tally,
        "a round outlives its leaders",
        &[Victim::Primary(Process::Metadata), Victim::Secondary(Process::Metadata)],
    )
}

fn fail(run: &Run, tally: &mut Tally, title: &str, victims: &[Victim]) -> anyhow::Result<()> {
    let sites = Sites::start(&run.scratch("sites")?, &tree::holdfast(), Options::default())?;
    super::create_shop(&sites, "")?;
    sites.on_both(|site| {
        site.holdfast(&format!("site set {} --bandwidth-limit {LIMIT}", site.other().name)).map(drop)
    })?;
    tally.test("sites", title, || {
        let mut test = Test { sites: &sites, primary: sites.east(), clones: 0 };
        test.primary.mount("db", "")?;
        for &victim in victims {
            MOMENTS.into_iter().try_for_each(|percent| test.round(victim, percent))?;
            test.demotion(victim)?;
        }
        test.primary.holdfast("replication verify shop")?;
        sites.on_both(Site::fsck)
    });
    Ok(())
}

struct Test<'a> {
    sites: &'a Sites,
    primary: Site<'a>,
    clones: u32,
}

impl Test<'_> {
    fn round(&mut self, victim: Victim, percent: u64) -> anyhow::Result<()> {
        let (old, new) = self.rewrite()?;
        let before = self.primary.sent_bytes()?;
        let meanwhile = self.interrupt("sync", victim, percent)?;
        ensure!(meanwhile == old || meanwhile == new, "the secondary showed an incomplete snapshot");
        ensure!(meanwhile == old || percent == 100, "the round was complete before the fault");
        self.primary.holdfast("replication sync shop")?;
        let sent = (self.primary.sent_bytes()? - before) * 100 / ROUND_BYTES;
        println!("sites: {victim:?} failed at {percent} %; {sent} % of the data was sent");
        ensure!(sent <= SENT_MAX, "the transfer started over");
        ensure!(self.recovery_point()? == new, "the secondary lacks the new data");
        Ok(())
    }

    /// Swaps the roles.
    fn demotion(&mut self, victim: Victim) -> anyhow::Result<()> {
        let (old, new) = self.rewrite()?;
        self.primary.unmount("db")?;
        ensure!(self.interrupt("demote", victim, 30)? == old, "the secondary does not show the old snapshot");
        self.primary.until("shop", "demoted", |report| report.role == ReplicationRole::Secondary)?;
        self.primary = self.primary.other();
        self.primary.holdfast("replication promote shop")?;
        self.primary.mount("db", "")?;
        ensure!(content(self.primary, "db")? == new, "the failover lost data");
        println!("sites: {victim:?} failed during a demotion; nothing was lost");
        Ok(())
    }

    /// Replaces all files while no round runs. Returns the content before and after.
    fn rewrite(&self) -> anyhow::Result<(String, String)> {
        self.primary.holdfast("replication sync shop")?;
        let old = content(self.primary, "db")?;
        let script =
            format!("cd /mnt/db; rm -f x?a; head -c {ROUND_BYTES} /dev/urandom | split -b 400k; sync x*");
        self.primary.machine.run(&script)?;
        Ok((old, content(self.primary, "db")?))
    }

    /// Starts a transfer, injects a fault and repairs it. Returns what the secondary shows right after the fault.
    fn interrupt(&mut self, command: &str, victim: Victim, percent: u64) -> anyhow::Result<String> {
        let (primary, secondary) = (self.primary, self.primary.other());
        let (goal, syncs) =
            (primary.sent_bytes()? + ROUND_BYTES * percent / 100, primary.replication("shop")?.syncs);
        let mut job = primary.spawn_holdfast(&format!("replication {command} shop"))?;
        primary.until("shop", "requested", |report| report.syncs.requested != syncs.requested)?;
        wait::until(DEADLINE, "sent enough", || Ok(primary.sent_bytes()? >= goal))?;
        let killed = match victim {
            Victim::Link => None,
            Victim::Primary(process) => Some((primary, process)),
            Victim::Secondary(process) => Some((secondary, process)),
        };
        // The link stays cut while the secondary is examined, so that the round cannot end first.
        self.sites.cut()?;
        match killed {
            Some((site, process)) => site.kill(process).and_then(|()| site.start(process))?,
            None => {
                let is_open =
                    || primary.machine.run("ss -Htn state established dport 7402").map(|all| !all.is_empty());
                poll("disconnected", || Ok((!is_open()?).then_some(())))?;
            }
        }
        let shown = self.recovery_point()?;
        self.sites.heal()?;
        // The command fails if its leader was killed.
        job.wait()?;
        Ok(shown)
    }

    fn recovery_point(&mut self) -> anyhow::Result<String> {
        self.clones += 1;
        let (secondary, clone) = (self.primary.other(), format!("clone-{}", self.clones));
        secondary.holdfast(&format!("volume clone db {clone}"))?;
        secondary.mount(&clone, "")?;
        let found = content(secondary, &clone)?;
        secondary.unmount(&clone).map(|()| found)
    }
}

fn content(site: Site<'_>, volume: &str) -> anyhow::Result<String> {
    site.machine.run(&format!("cd /mnt/{volume}; find . -type f -exec cksum {{}} + -o -print | sort"))
}
