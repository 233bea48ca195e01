//! Both sites write the same tree, with the clock of `west` a minute ahead. Both encrypt their volumes.

mod policies;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use status::SessionReport;
use status::conflict::ConflictReport;
use status::replication::ReplicationState;
use tooling::tree;

use crate::harness::sites::{Options, Process, Site, Sites, poll};
use crate::system::manual::follow_section;
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

const MANUAL: &str = "docs/use/two-way-replication.md";
const MIB: u64 = 1 << 20;

/// Prints all that must be equal at both sites.
pub(super) const LISTING: &str =
    r"find . -printf '%p %y %m %U:%G %n %T@ %l\n' | sort; find . -type f -exec cksum {} + | sort";

const BEFORE: &str = "mkdir removed x y; seq 200000 > content; chown 1000 content
    for f in attributes deleted revived renamed moved linked removed/old; do echo base > $f; done";
const AT_EAST: &str =
    "echo east >> content; chmod 600 attributes; echo east > deleted; rm revived; rm -r removed
    mv renamed renamed-east; mv x y/; echo east > name
    mv moved moved-east; ln linked linked-east; mkdir both; ln -s ../name both/east; echo same > twin";
const AT_WEST: &str =
    "echo west >> content; chmod 640 attributes; rm deleted; echo west > revived; echo west > removed/new
    mv renamed renamed-west; mv y x/; echo west > name
    echo west > moved; ln linked linked-west; mkdir both; mkfifo both/west; echo same > twin";

/// Each conflict but the cycle: its kind, the winner's path, and the last line of the loser.
const CONFLICTS: [&str; 7] = [
    "attributes /attributes",
    "content /content east",
    "deletion /deleted east",
    "deletion /revived",
    "directory /removed",
    "name /name east",
    "rename /renamed-west",
];

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let options = Options { west_clock: 60, ..Options::default() };
    let sites = Sites::start(&run.scratch("sites")?, &tree::holdfast(), options)?;
    tally.prerequisite("sites", "the manual sets up two-way replication and resolves a conflict", || {
        follow_manual(&sites)
    });
    // It measures how the disks fill, so it must not follow a test whose deleted files are still being freed.
    tally.test("sites", "arrivals follow path policies, copies stay shared, and verify agrees", || {
        policies::arrivals(&sites)
    });
    tally.test(
        "sites",
        "three turns after a partition, the trees are equal and every conflict is reported",
        || partition(&sites),
    );
    tally.test("sites", "open files see the merge, and buffered writes are kept", || open_files(&sites));
    tally.test(
        "sites",
        "`resolve --all` continues after a refusal, and deletes a tree only on request",
        || resolutions(&sites),
    );
    tally.test("sites", "only changed bytes cross the link, and none come back", || traffic(&sites));
    tally.test("sites", "the sites converge while both write and their servers are killed", || kills(&sites));
    tally.test("sites", "a resync finds equal files, and a deletion leaves ordinary volumes", || {
        ending(&sites)
    });
    tally.test("sites", "the logged writes of a lost node are sent without a mount", || abandoned(&sites));
    tally.test("sites", "no file crosses between an encrypted and a plain volume", || {
        policies::encryption(&sites)
    });
    Ok(())
}

pub(super) fn shell(site: Site<'_>, script: &str) -> anyhow::Result<String> {
    site.machine.run(&format!("cd /mnt/docs; {script}"))
}

pub(super) fn conflicts(site: Site<'_>) -> anyhow::Result<Vec<ConflictReport>> {
    Ok(serde_json::from_str(&site.holdfast("conflict list --json")?)?)
}

pub(super) fn check_equal(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (shell(sites.east(), LISTING)?, shell(sites.west(), LISTING)?);
    ensure!(east == west, "the trees differ: {:?}", east.lines().zip(west.lines()).find(|(a, b)| a != b));
    Ok(())
}

fn converge(sites: &Sites) -> anyhow::Result<()> {
    sites.on_both(|site| site.holdfast("replication sync team").map(drop))?;
    check_equal(sites)
}

fn follow_manual(sites: &Sites) -> anyhow::Result<()> {
    sites.east().holdfast("metadata partitions --count 2")?;
    sites.east().holdfast(
        "volume create docs --size 1GiB --consistency cached --partition 1 --encryption aes-256-gcm",
    )?;
    sites.west().holdfast("volume create docs --size 1GiB --consistency cached --encryption aes-256-gcm")?;
    sites.on_both(|site| site.mount("docs", "--shared").map(drop))?;
    follow_section(MANUAL, "Set it up", &sites.machines)?;
    follow_section(MANUAL, "Resolve a conflict", &sites.machines)?;
    // From now on, turns are taken only on request.
    sites.on_both(|site| site.holdfast("replication set team --rpo 7d").map(drop))
}

/// How many turns a site has taken, from the names of its snapshots.
fn turns(site: Site<'_>) -> anyhow::Result<u64> {
    let number = |word: &str| word.split_once("two-way-")?.1.parse().ok();
    site.holdfast("snapshot list")?.split_whitespace().filter_map(number).max().context("no snapshot")
}

fn partition(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    shell(east, BEFORE)?;
    converge(sites)?;
    sites.cut()?;
    poll("partitioned", || Ok((!east.link()?.link.connected && !west.link()?.link.connected).then_some(())))?;
    shell(east, AT_EAST)?;
    shell(west, AT_WEST)?;
    // A replicator takes one turn after its start.
    sites.on_both(|site| site.kill(Process::Replicator))?;
    let (first, before) =
        (if turns(east)? == turns(west)? { east } else { west }, turns(east)? + turns(west)?);
    let await_turns =
        |count| poll("merged", || Ok((turns(east)? + turns(west)? == before + count).then_some(())));
    sites.heal()?;
    sites.on_both(|site| site.start(Process::Replicator))?;
    await_turns(2)?;
    first.kill(Process::Replicator)?;
    first.start(Process::Replicator)?;
    await_turns(3)?;
    check_equal(sites)?;
    shell(
        east,
        "for f in content name revived removed/new moved-east; do grep -qx west $f; done
        test linked-east -ef linked-west -a -p both/west -a -L both/east -a ! -e deleted -a ! -e removed/old",
    )?;
    sites.on_both(check_reports)?;
    west.holdfast("conflict resolve --all --keep winner")?;
    converge(sites)?;
    ensure!(east.replication("team")?.conflicts == 0, "the resolutions did not replicate");
    Ok(())
}

fn check_reports(site: Site<'_>) -> anyhow::Result<()> {
    let (cycles, others): (Vec<_>, Vec<_>) =
        conflicts(site)?.into_iter().partition(|one| one.kind == "cycle");
    let mut found = Vec::new();
    for ConflictReport { kind, winner, loser, kept, .. } in others {
        ensure!(winner.site == "west" && winner.time >= loser.time + 59, "{winner:?} won against {loser:?}");
        let line = kept.map_or(Ok(String::new()), |path| shell(site, &format!("tail -n 1 .{path}")))?;
        // The site that merges reports either the directory or its new entry.
        found.push(format!("{kind} {} {line}", winner.path.trim_end_matches("/new")).trim().to_owned());
    }
    found.sort();
    ensure!(found == CONFLICTS && cycles.len() == 1, "{} reports {found:?} and {cycles:?}", site.name);
    let is_counted = |line: &str| line.starts_with("holdfast_replication_conflicts{") && line.ends_with(" 8");
    poll("counted", || Ok(site.metrics()?.lines().any(is_counted).then_some(())))?;
    let as_user = |uid: u32, command: &str| {
        shell(site, &format!("setpriv --reuid {uid} --regid {uid} --clear-groups sh -c '{command}'"))
    };
    let seen = as_user(
        1000,
        "grep -h Loser: .holdfast-conflicts/*/report.txt; tail -n 1 .holdfast-conflicts/*/loser",
    )?;
    ensure!(seen.lines().count() == 2 && seen.ends_with("\neast\n"), "the owner of one loser sees {seen:?}");
    refused(as_user(1001, "ls .holdfast-conflicts/*"), "Permission denied")?;
    as_user(1001, "! cat .holdfast-conflicts/*/loser").map(drop)
}

fn open_files(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    shell(east, "echo base | tee read written")?;
    converge(sites)?;
    let (reader, mut text) = (File::open(east.machine.path("/mnt/docs/read"))?, [0; 4]);
    reader.read_exact_at(&mut text, 0)?;
    let mut writer = File::options().append(true).open(east.machine.path("/mnt/docs/written"))?;
    writer.write_all(b"east\n")?;
    shell(west, "echo west | tee read written")?;
    converge(sites)?;
    reader.read_exact_at(&mut text, 0)?;
    ensure!(&text == b"west", "a reader still sees its cache");
    let [ConflictReport { id, .. }] = conflicts(east)?[..] else {
        bail!("expected one conflict: {:?}", conflicts(east)?)
    };
    ensure!(shell(east, "cat written")? == "west\n", "the later write did not win");
    east.holdfast(&format!("conflict resolve {id} --keep loser"))?;
    ensure!(shell(east, "cat written")? == "base\neast\n", "the mount does not show the restored loser");
    Ok(())
}

fn resolutions(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    shell(east, "echo base | tee first second")?;
    converge(sites)?;
    sites.on_both(|site| site.holdfast("replication pause team").map(drop))?;
    shell(east, "echo east | tee first second")?;
    shell(west, "echo west | tee first second")?;
    sites.on_both(|site| site.holdfast("replication resume team").map(drop))?;
    converge(sites)?;
    let listed = conflicts(east)?;
    let [ConflictReport { id, winner, .. }, other] = &listed[..] else {
        bail!("expected two conflicts: {listed:?}")
    };
    // The command takes them in the order of the list, and refuses to overwrite a later change.
    shell(east, &format!("echo later >> .{}", winner.path))?;
    refused(east.holdfast("conflict resolve --all --keep loser"), "could not resolve 1 of 2")?;
    ensure!(shell(east, &format!("cat .{}", other.winner.path))? == "east\n", "it stopped at the refusal");

    // Release 0.2 kept a losing directory like this.
    let loser = format!(".holdfast-conflicts/{id}/loser");
    shell(east, &format!("rm {loser}; mkdir -p {loser}/below; touch {loser}/below/file"))?;
    refused(east.holdfast("conflict resolve --all --keep winner"), "--delete-tree")?;
    shell(east, &format!("test -e {loser}/below/file"))?;
    east.holdfast("conflict resolve --all --keep winner --delete-tree")?;
    converge(sites)?;
    shell(west, &format!("test ! -e .holdfast-conflicts/{id}")).map(drop)
}

fn traffic(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    for (from, script, changed) in [
        (east, "head -c 96M /dev/urandom > large", 96 * MIB),
        (
            west,
            "dd if=/dev/urandom of=large bs=1M seek=40 count=2 conv=notrunc; mv large renamed-large",
            2 * MIB,
        ),
        (east, "mkdir small; head -c 2M /dev/urandom | split -b 4k - small/", 2 * MIB),
    ] {
        let before = (from.sent_bytes()?, from.other().sent_bytes()?);
        shell(from, script)?;
        let start = Instant::now();
        from.holdfast("replication sync team")?;
        let (sent, returned) = (from.sent_bytes()? - before.0, from.other().sent_bytes()? - before.1);
        println!("{changed} bytes changed, {sent} sent and {returned} returned, in {:.1?}", start.elapsed());
        ensure!((changed..changed * 6 / 5).contains(&sent) && returned < changed / 10, "too much traffic");
    }
    check_equal(sites)?;
    shell(west, "rm -r small renamed-large").map(drop)
}

/// Each site writes its own files in one directory, so nothing conflicts.
fn kills(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    let load = |site: Site<'_>| {
        site.machine.spawn(&format!(
            "mkdir -p /mnt/docs/busy; cd /mnt/docs/busy; n=0
             until [ -e /run/stop ]; do
                 n=$((n + 1)); echo $n >> {0}.log; seq $n 9000 > {0}.new; mv {0}.new {0}.$((n % 20)); sleep 0.1
             done
             seq $n | cmp - {0}.log",
            site.name
        ))
    };
    let loads = [(east, load(east)?), (west, load(west)?)];
    east.holdfast("site set west --bandwidth-limit 4MiB")?;
    for (site, process) in
        [(west, Process::Replicator), (west, Process::Metadata), (east, Process::Replicator)]
    {
        let before = east.sent_bytes()?;
        shell(east, "head -c 24M /dev/urandom > /run/bulk; cp /run/bulk bulk")?;
        let mut sync = east.spawn_holdfast("replication sync team")?;
        poll("transferring", || Ok((east.sent_bytes()? > before + 2 * MIB).then_some(())))?;
        site.kill(process)?;
        ensure!(sync.is_running()?, "the transfer ended before the kill");
        site.start(process)?;
        sync.finish()?;
        ensure!(shell(west, "cksum < bulk")? == shell(east, "cksum < /run/bulk")?, "the file did not arrive");
    }
    for (site, job) in loads {
        site.machine.run("touch /run/stop")?;
        job.finish()?;
    }
    shell(west, "rm bulk")?;
    converge(sites)?;
    ensure!(conflicts(east)?.is_empty(), "false conflicts: {:?}", conflicts(east)?);
    Ok(())
}

fn ending(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    converge(sites)?;
    west.holdfast("replication resync team")?;
    refused(east.holdfast("replication sync team"), "resync")?;
    east.holdfast("replication resync team")?;
    sites.on_both(|site| {
        site.until("team", "resynced", |now| now.state != ReplicationState::SplitBrain).map(drop)
    })?;
    converge(sites)?;
    ensure!(conflicts(east)?.is_empty(), "false conflicts: {:?}", conflicts(east)?);
    sites.on_both(|site| {
        site.unmount("docs")?;
        refused(site.mount("docs", "").map(|_| String::new()), "--shared")?;
        refused(site.holdfast("volume delete docs --yes"), "replicat")?;
        site.fsck()?;
        site.holdfast("replication delete team --yes")?;
        ensure!(turns(site).is_err(), "snapshots remain");
        site.mount("docs", "").map(drop)
    })?;
    check_equal(sites)
}

/// A node of `west` dies while it logs, and its session ends only when the volume has become two-way.
fn abandoned(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    east.holdfast("volume create mail --size 1GiB --consistency cached --encryption aes-256-gcm")?;
    west.holdfast("volume create mail --size 1GiB --consistency cached --encryption aes-256-gcm")?;
    west.mount("mail", "--shared")?;
    let mut writer = west.machine.spawn("exec dd if=/dev/urandom of=/mnt/mail/log bs=5k oflag=dsync")?;
    poll("written", || Ok(west.machine.run("test $(stat -c %s /mnt/mail/log) -gt 300000").ok()))?;
    let sessions: Vec<SessionReport> = serde_json::from_str(&west.holdfast("session list --json")?)?;
    let lost = sessions.into_iter().find(|session| session.volume == "mail").context("no session")?.id;
    west.crash()?;
    writer.wait()?;
    [Process::Metadata, Process::Agent, Process::Replicator]
        .into_iter()
        .try_for_each(|one| west.start(one))?;

    east.holdfast("replication create post mail --site west --role arbiter --rpo 1h")?;
    west.holdfast("replication create post mail --site east --role member --rpo 1h")?;
    west.holdfast(&format!("session evict {lost} --yes"))?;
    poll("synced", || Ok(west.holdfast("replication sync post").ok()))?;
    let checksum = |site: Site<'_>| {
        site.mount("mail", "--shared").and_then(|_| site.machine.run("cksum < /mnt/mail/log"))
    };
    let (sent, synced) = (checksum(east)?, checksum(west)?);
    ensure!(sent == synced, "east has {sent}, and west {synced}");
    Ok(())
}
