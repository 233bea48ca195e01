//! Replication over a link of 100 Mbit/s with a round trip of 100 ms: large files, and few changes among many files.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::{Random, content};
use tooling::tree;

use crate::harness::sites::{Options, Site, Sites};
use crate::harness::wait;
use crate::system::{Run, Tally};

const MBIT_PER_SECOND: u32 = 100;
const ROUND_TRIP: Duration = Duration::from_millis(100);

const LARGE_BYTES: u64 = 400 << 20;
const PAGE_BYTES: u64 = 8 << 10;
const OVERWRITTEN_PAGES: u64 = 2_000;

/// The least share of the link that file data must get.
const LINK_SHARE_MIN: f64 = 0.8;

/// The most bytes on the link, with all headers, for each changed byte.
const OVERHEAD_MAX: f64 = 1.2;

const DIRECTORIES: u64 = 500;
const FILES_PER_DIRECTORY: u64 = 1_000;
const WRITERS: u64 = 8;
const CHANGES: u64 = 100;

/// How many times as long as a round rsync must take.
const RSYNC_RATIO_MIN: f64 = 20.0;

const RPO: Duration = Duration::from_secs(60);

const LONG: Duration = Duration::from_secs(600);

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("sites", "large files fill the link", || large_files(&start(&run.scratch("large")?)?));
    tally.test("sites", "few changes among many files", || many_files(&start(&run.scratch("many")?)?));
    Ok(())
}

fn start(dir: &Path) -> anyhow::Result<Sites> {
    // The share of the link depends on the algorithm, and every kernel offers this one to a namespace.
    let options = Options { congestion_control: Some("reno"), ..Options::default() };
    let sites = Sites::start(dir, &tree::holdfast(), options)?;
    super::create_shop(&sites, "")?;
    sites.shape(MBIT_PER_SECOND, ROUND_TRIP)?;
    round(sites.east())?;
    Ok(sites)
}

/// Runs a script that may take longer than a step of other tests.
fn run_long(site: Site<'_>, script: &str) -> anyhow::Result<()> {
    let mut job = site.machine.spawn(script)?;
    wait::until(LONG, script, || Ok(!job.is_running()?))?;
    job.finish().map(drop)
}

fn replication(site: Site<'_>, verb: &str) -> anyhow::Result<()> {
    run_long(site, &format!("holdfast replication {verb} shop --data /var/lib/holdfast/metadata"))
}

/// Runs a round. Returns its seconds, from the flush of the mounts to the release of the old snapshot, and its bytes on the link.
fn round(primary: Site<'_>) -> anyhow::Result<(f64, f64)> {
    let before = primary.sent_bytes()?;
    replication(primary, "sync")?;
    let millis = primary.replication("shop")?.last_round_millis.context("no round is reported")?;
    Ok((millis as f64 / 1e3, (primary.sent_bytes()? - before) as f64))
}

fn large_files(sites: &Sites) -> anyhow::Result<()> {
    let (east, mut random) = (sites.east(), Random::new(1));
    let path = east.mount("db", "")?.join("large");
    run_long(
        east,
        &format!("dd if=/dev/urandom of=/mnt/db/large bs=1M count={} conv=fsync", LARGE_BYTES >> 20),
    )?;
    let (seconds, sent) = round(east)?;
    let share = LARGE_BYTES as f64 * 8.0 / seconds / (f64::from(MBIT_PER_SECOND) * 1e6);
    let new = sent / LARGE_BYTES as f64;
    println!("a new file: {seconds:.1} s, {:.1} % of the link, {new:.3} times its bytes", share * 100.0);

    let (file, stride) =
        (fs::File::options().write(true).open(path)?, LARGE_BYTES / PAGE_BYTES / OVERWRITTEN_PAGES);
    for page in 0..OVERWRITTEN_PAGES {
        file.write_all_at(
            &content(page, PAGE_BYTES as usize),
            (page * stride + random.below(stride)) * PAGE_BYTES,
        )?;
    }
    file.sync_all()?;
    // Compaction gets its chance, because what it rewrites is sent too.
    std::thread::sleep(RPO / 3);
    let (seconds, sent) = round(east)?;
    let scattered = sent / (OVERWRITTEN_PAGES * PAGE_BYTES) as f64;
    println!("scattered overwrites: {seconds:.1} s, {scattered:.3} times their bytes");

    replication(east, "verify")?;
    ensure!(share >= LINK_SHARE_MIN, "the transfer did not fill the link");
    ensure!(new.max(scattered) <= OVERHEAD_MAX, "more than {OVERHEAD_MAX} times the changed bytes were sent");
    Ok(())
}

fn many_files(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    let root = east.mount("db", "")?.join("runs");
    east.machine.run(
        "mkdir /mnt/db/runs; holdfast quota set /mnt/db/runs --bytes 1GiB --data /var/lib/holdfast/mount-db",
    )?;
    populate(&root)?;
    let (seconds, sent) = round(east)?;
    println!("the first copy: {seconds:.1} s, {:.0} MB", sent / 1e6);

    let lag = largest_lag(sites, &root)?;
    println!("the largest lag: {lag} s");
    let ratio = beside_rsync(east, &root)?;
    replication(east, "verify")?;
    let began = Instant::now();
    west.holdfast("replication promote shop --force")?;
    println!("a promotion with all files under a quota: {:.1?}", began.elapsed());
    ensure!(ratio >= RSYNC_RATIO_MIN, "a round is not {RSYNC_RATIO_MIN} times as fast as rsync");
    ensure!(lag <= RPO.as_secs(), "the recovery point was missed");
    Ok(())
}

/// Changes files each second for longer than the RPO, and returns the largest lag in seconds.
fn largest_lag(sites: &Sites, root: &Path) -> anyhow::Result<u64> {
    let set_rpo = |rpo: &str| {
        sites.on_both(|site| site.holdfast(&format!("replication set shop --rpo {rpo}")).map(drop))
    };
    round(sites.east())?;
    set_rpo(&format!("{}s", RPO.as_secs()))?;
    let (began, mut lag) = (Instant::now(), 0);
    for pass in (1..).take_while(|_| began.elapsed() < RPO * 5 / 4) {
        change(root, pass)?;
        lag = lag.max(sites.west().replication("shop")?.lag_seconds.context("no lag is reported")?);
        std::thread::sleep(Duration::from_secs(1));
    }
    set_rpo("7d")?;
    round(sites.east()).map(|_| lag)
}

/// Sends the same changes in a round and with rsync. Returns how many times as long rsync takes.
fn beside_rsync(east: Site<'_>, root: &Path) -> anyhow::Result<f64> {
    let west = east.other();
    west.holdfast("volume clone db copy")?;
    west.mount("copy", "")?;
    let config = "reverse lookup = no\n[copy]\npath = /mnt/copy\nread only = no\nuid = 0\ngid = 0\n";
    fs::write(west.machine.path("/run/rsyncd.conf"), config)?;
    let daemon = west.machine.spawn("exec rsync --daemon --no-detach --config /run/rsyncd.conf")?;
    change(root, 0)?;
    let ((seconds, sent), began) = (round(east)?, Instant::now());
    println!("{CHANGES} changes: a round takes {seconds:.2} s and {sent} bytes");
    run_long(east, &format!("rsync -a --delete /mnt/db/ rsync://{}/copy/", west.machine.address))?;
    let rsync = began.elapsed().as_secs_f64();
    println!("rsync takes {rsync:.1} s");
    west.machine.kill(daemon).map(|()| rsync / seconds)
}

fn populate(root: &Path) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let writers: Vec<_> =
            (0..WRITERS).map(|first| scope.spawn(move || populate_from(root, first))).collect();
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer panicked"))
    })
}

fn populate_from(root: &Path, first: u64) -> anyhow::Result<()> {
    for dir in (first..DIRECTORIES).step_by(WRITERS as usize) {
        fs::create_dir(root.join(format!("run-{dir}")))?;
        for file in 0..FILES_PER_DIRECTORY {
            let len = if file % 50 == 0 { 8 * file } else { 0 };
            fs::write(root.join(format!("run-{dir}/sample-{file}.dat")), content(file, len as usize))?;
        }
    }
    Ok(())
}

/// Overwrites, creates, renames and deletes files all over the tree.
fn change(root: &Path, pass: u64) -> anyhow::Result<()> {
    for at in 0..CHANGES {
        let path = root.join(format!("run-{}/sample-{pass}.dat", at * DIRECTORIES / CHANGES));
        match at % 4 {
            0 => fs::write(path, content(at, 5_000))?,
            1 => fs::write(path.with_extension("new"), content(at, 1_000))?,
            2 => fs::rename(&path, path.with_extension("old"))?,
            _ => fs::remove_file(path)?,
        }
    }
    Ok(())
}
