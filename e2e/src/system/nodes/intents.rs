//! Nodes are killed while their small syncs are only in the intent log: on shared mounts, on encrypted volumes, and both.

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};

use anyhow::{Context, ensure};
use random::Random;
use tooling::tree;

use super::{GOES_ON_WITHIN, Run, Tally, target};
use crate::harness::child::OwnedChild;
use crate::harness::cluster::{Lab, Shape};
use crate::harness::served::number;
use crate::harness::wait::until;

const PAGE: usize = 4096;
const PAGES: u64 = 16;

/// Overwrites the pages in turn, and prints each version once it is durable. With `dsync` it uses `O_DSYNC` instead of fdatasync(2).
const WRITER: &str = "
import itertools, os, sys
path, pages, dsync = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_DSYNC * dsync)
os.ftruncate(fd, pages * 4096)
for version in itertools.count(1):
    os.pwrite(fd, version.to_bytes(8, 'little') * 512, version % pages * 4096)
    if not dsync: os.fdatasync(fd)
    print(version, flush=True)
";

/// Each volume with the client that writes it and is killed, and the one that reads it afterwards.
const VOLUMES: [(&str, u8, u8); 3] = [("plain", 1, 2), ("secret", 1, 2), ("alone", 3, 3)];

/// Kills the writing nodes 20 times.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("intent-kills")?;
    let shape = Shape { metadata: 3, clients: 0, plain_disks: true, capacity: 1 << 30, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let passed = tally.test("nodes", "killed nodes lose no logged write", || {
        mount_all(&mut lab, &dir.join("keys"))?;
        let (mut random, kills) = (Random::new(run.seed), run.count(20, 200));
        for round in 0..kills {
            kill_writers(&mut lab, round, 5 + random.below(100)).with_context(|| {
                format!("round {round} of seed {}; logs are in {}", run.seed, dir.display())
            })?;
        }
        let count = |client: u8, text: &str| {
            fs::read_to_string(lab.home(&format!("client-{client}")).join("log"))
                .map(|log| log.matches(text).count())
        };
        let shared = count(1, "replaying the synced writes")? + count(2, "replaying the synced writes")?;
        let exclusive = count(3, "replaying the intent log")?;
        println!("nodes: {kills} kills; {shared} replays by shared mounts, {exclusive} by the exclusive one");
        ensure!(shared > 0 && exclusive > 0, "void: no kill left intents behind");
        Ok(())
    });
    if !passed {
        return Ok(());
    }
    // `down` does not unmount the directories below a client's mount point.
    (1..=3).try_for_each(|client| lab.shut_down(&target(&format!("client-{client}"))?))?;
    lab.down()
}

fn mount_all(lab: &mut Lab, keys: &Path) -> anyhow::Result<()> {
    fs::write(keys, format!("1:{}\n", "k".repeat(32)))?;
    for (volume, ..) in VOLUMES {
        let encryption = if volume == "plain" { &[][..] } else { &["--encryption", "aes-256-gcm"] };
        lab.ask_leader(&[&["volume", "create", volume, "--size", "512MiB"], encryption].concat())?;
    }
    let key = format!("--key-file={}", keys.display());
    for client in [1, 2] {
        let flags = [key.clone(), "--shared".into(), "--consistency=cached".into()];
        lab.start_client(client, &["plain".into(), "secret".into()], &flags)?;
    }
    lab.start_client(3, &["alone".into()], &[key])
}

/// Usually the nodes start again at once. In every fifth round the leader dies too, and the reader has to fence the writer.
fn kill_writers(lab: &mut Lab, round: u64, syncs: u64) -> anyhow::Result<()> {
    let path = |lab: &Lab, client: u8, volume: &str| lab.mount(client).join(volume).join(round.to_string());
    let mut writers = Vec::new();
    for (volume, client, _) in VOLUMES {
        writers.push(Writer::start(path(lab, client, volume), round % 2)?);
    }
    // A new leader admits intents only when it has heard from all clients.
    for mount in [("client-1", 0), ("client-1", 1), ("client-3", 0)] {
        until(GOES_ON_WITHIN, "a sync in the intent log", || {
            writers.iter_mut().try_for_each(|writer| writer.wait_for(syncs))?;
            Ok(number(&lab.status(mount.0)?, &format!("/mounts/{}/intents", mount.1))? > 0)
        })?;
    }
    let (shared, exclusive, is_fenced) = (target("client-1")?, target("client-3")?, round % 5 == 4);
    lab.stop(&shared)?;
    lab.kill(&exclusive)?;
    if is_fenced {
        lab.kill(&target("leader")?)?;
    } else {
        lab.resume(&shared)?;
    }
    for ((volume, _, reader), writer) in VOLUMES.into_iter().zip(writers) {
        check(&fs::read(path(lab, reader, volume))?, writer.finish()?)
            .with_context(|| format!("volume {volume}"))?;
    }
    lab.resume(&shared)
}

/// Each page must have its last synced version, or the one that was being written.
fn check(bytes: &[u8], synced: u64) -> anyhow::Result<()> {
    ensure!(bytes.len() == PAGES as usize * PAGE, "the file has {} bytes", bytes.len());
    for (page, bytes) in (0..).zip(bytes.chunks(PAGE)) {
        let last = |through: u64| (1..=through).rev().find(|version| version % PAGES == page).unwrap_or(0);
        let is_right =
            [last(synced), last(synced + 1)].iter().any(|one| bytes == one.to_le_bytes().repeat(PAGE / 8));
        ensure!(is_right, "page {page} begins with {:?}, but version {synced} was synced", &bytes[..8]);
    }
    Ok(())
}

/// A process of its own, because this one must not have a file open on a mount that dies.
struct Writer {
    _child: OwnedChild,
    lines: Lines<BufReader<ChildStdout>>,
    synced: u64,
}

impl Writer {
    fn start(path: PathBuf, dsync: u64) -> anyhow::Result<Writer> {
        let mut python = Command::new("python3");
        python.args(["-c", WRITER]).arg(path).args([PAGES.to_string(), dsync.to_string()]);
        let mut child = OwnedChild::spawn(python.stdout(Stdio::piped()).stderr(Stdio::null()))?;
        let lines = BufReader::new(child.stdout.take().context("no pipe")?).lines();
        Ok(Writer { _child: child, lines, synced: 0 })
    }

    /// Waits for so many further syncs.
    fn wait_for(&mut self, syncs: u64) -> anyhow::Result<()> {
        for _ in 0..syncs {
            self.synced =
                self.lines.next().context("a writer failed before its node was killed")??.parse()?;
        }
        Ok(())
    }

    /// The last version that was synced. The writer ends when its mount is gone.
    fn finish(mut self) -> anyhow::Result<u64> {
        for line in self.lines.by_ref() {
            self.synced = line?.parse()?;
        }
        Ok(self.synced)
    }
}
