//! Recovery points while small files are created at full speed, through a change of leader.
//!
//! `HOLDFAST_LOAD_SECONDS` sets the duration, and `HOLDFAST_LOAD_RPO` the objective in seconds.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use random::content;
use serde_json::Value;
use tooling::tree;

use super::holdfast;
use super::rebuild::await_point;
use crate::harness::cluster::{Lab, Shape};
use crate::harness::s3::{self, S3};
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::{Run, Tally, seconds_in};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);

/// Most files are stored in the metadata. Every so many are too large for that, and wait for their upload.
const INLINE: usize = 1_000;
const LARGE: (u64, usize) = (16, 8_000);

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (duration, rpo) = (seconds_in("HOLDFAST_LOAD_SECONDS", 20)?, seconds_in("HOLDFAST_LOAD_RPO", 10)?);
    let (dir, address) = (run.scratch("bucket-load")?, SocketAddr::from((SERVER, 9_000)));
    let (store, key) = s3::flags(&dir.join("s3"), address)?;
    let rebuild = [store.clone(), vec![key]].concat();
    let flags = [[rebuild.clone(), vec![format!("--rpo-seconds={}", rpo.as_secs())]].concat(), store];
    let capacity = (256 + 8 * duration.as_secs()) << 20;
    let shape = Shape { metadata: 3, clients: 0, plain_disks: true, capacity, flags, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let _s3 = S3::start_in(&dir.join("s3"), &lab.add_outsider(SERVER)?, address, false)?;
    let has_passed = tally.test("bucket", "recovery points keep up with small files and a new leader", || {
        ask(&lab, "volume create data --redundancy replica:2 --tier mirror")?;
        let mount = mount(&mut lab, 1, "data", false)?;
        let point = await_point(|| Ok(serde_json::from_str(&ask(&lab, "status --json")?)?))?;
        let (is_over, before) = (AtomicBool::new(false), full_uploads(&lab)?);
        let (files, oldest) = thread::scope(|scope| {
            let writer = scope.spawn(|| create_files(&mount, &is_over));
            let oldest = watch(&mut lab, point, duration);
            is_over.store(true, Ordering::Relaxed);
            anyhow::Ok((writer.join().map_err(|_| anyhow!("the writer panicked"))??, oldest?))
        })?;
        println!("bucket: {files} files in {duration:?}; the oldest recovery point was {oldest:.1?}, the objective {rpo:?}");
        ensure!(oldest <= 3 * rpo, "that is more than three times the objective");
        ensure!(before > 0 && full_uploads(&lab)? == before, "the new leader began with an upload of all metadata");
        let printed = lab.in_network("metadata-1", || holdfast("rebuild --rehearse", &rebuild))?;
        ensure!(!printed.contains("damaged"), "{printed}");
        Ok(())
    });
    if has_passed { lab.down() } else { Ok(()) }
}

/// Returns their number.
fn create_files(mount: &Path, is_over: &AtomicBool) -> anyhow::Result<u64> {
    let mut number = 0_u64;
    while !is_over.load(Ordering::Relaxed) {
        let dir = mount.join((number / 1_000).to_string());
        if number.is_multiple_of(1_000) {
            fs::create_dir(&dir)?;
        }
        let size = if number.is_multiple_of(LARGE.0) { LARGE.1 } else { INLINE };
        fs::write(dir.join(number.to_string()), content(number, size))
            .with_context(|| format!("write file {number}"))?;
        number += 1;
    }
    Ok(number)
}

/// Kills the leader halfway, and returns the greatest age of the newest recovery point. While no leader reports one, the last
/// that was reported grows older. `point` is the time of the first.
fn watch(lab: &mut Lab, mut point: Instant, duration: Duration) -> anyhow::Result<Duration> {
    let (began, mut killed, mut oldest) = (Instant::now(), None, Duration::ZERO);
    while began.elapsed() < duration || killed.is_none_or(|killed| point < killed) {
        ensure!(point.elapsed() < super::BACKGROUND_MAX + duration, "there is no new recovery point");
        if killed.is_none() && began.elapsed() >= duration / 2 {
            lab.kill(&target("leader")?)?;
            killed = Some(Instant::now());
        }
        thread::sleep(Duration::from_millis(250));
        let asked = Instant::now();
        let status = lab
            .ask_leader(&["status", "--json"])
            .ok()
            .and_then(|text| serde_json::from_str::<Value>(&text).ok());
        oldest = oldest.max(point.elapsed());
        if let Some(age) = status.and_then(|status| status["bucket"]["recovery_point_age_seconds"].as_u64()) {
            // The age is rounded down.
            point = point.max(asked.checked_sub(Duration::from_secs(age + 1)).unwrap_or(point));
        }
    }
    Ok(oldest)
}

/// How often a leader could not continue the recovery points.
fn full_uploads(lab: &Lab) -> anyhow::Result<usize> {
    let count = |name| {
        anyhow::Ok(fs::read_to_string(lab.home(name).join("log"))?.matches("uploading all metadata").count())
    };
    ["metadata-1", "metadata-2", "metadata-3"].into_iter().map(count).sum()
}
