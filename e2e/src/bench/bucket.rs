//! Uploads and cold reads on one machine, against plain requests and against JuiceFS on the same S3 server.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::content;
use tooling::shell;

use super::shared::juicefs::JuiceFs;
use super::snapshots::in_turns;
use crate::harness::s3::{self, ACCESS_KEY, BUCKET, S3, SECRET_KEY, Versitygw};
use crate::harness::served::{Served, Up, number};
use crate::harness::wait;

pub(super) const MIB: usize = 1 << 20;

/// The size of a stream in MiB, and of the objects of plain requests, which is that of a blob.
pub(super) const STREAM: usize = 512;
const OBJECT: usize = 32;

const SMALL_FILES: usize = 10_000;
const SMALL_SIZE: usize = 16 << 10;

const WITHIN: Duration = Duration::from_secs(300);

/// Measures everything, and returns the table.
pub fn run(dir: &Path, rounds: usize, juicefs: Option<&Path>) -> anyhow::Result<String> {
    let mut table = format!(
        "Medians of {rounds} rounds.\n\n| row | unit | measured | compared with | its figure | ratio |\n|{}\n",
        "---|".repeat(6)
    );
    let mut line = |row: &str, unit: &str, other: &str, [ours, theirs]: [f64; 2]| {
        table.push_str(&format!(
            "| {row} | {unit} | {ours:.0} | {other} | {theirs:.0} | {:.2} |\n",
            ours / theirs
        ));
    };
    let s3 = S3::start(&dir.join("s3"), true)?;
    let server = s3.versitygw.as_ref().context("there is no server")?;
    let (mut up, (store, key)) = (Up::in_folder(dir, "3GiB"), s3::flags(&dir.join("s3"), server.address)?);
    up.args.extend(store.into_iter().chain([key]));
    let (mount, object) = (up.mount.clone(), dir.join("object"));
    fs::write(&object, content(1, OBJECT * MIB))?;
    (0..rounds).try_for_each(|round| up.also_mount(&format!("v{round}")).map(drop))?;
    let stream = |round: usize| dir.join(format!("v{round}/stream"));

    let served = up.start()?;
    (0..rounds).try_for_each(|round| up.ask(&format!("policy set v{round} --tier local")).map(drop))?;
    let uploads = in_turns(rounds, |turn, round| match turn {
        0 => {
            write_stream(&stream(round))?;
            let before = number(&served.status()?, "/bucket/uploaded_bytes")?;
            let rate = rate(|| {
                up.ask(&format!("policy set v{round} --tier s3-only"))
                    .and_then(|_| uploaded(&served, before, STREAM * MIB))
            })?;
            offloaded(&served).map(|()| rate)
        }
        _ => rate(|| plain(server, Some(&object))),
    })?;
    line("upload", "MB/s", "plain PUTs", uploads);
    served.stop()?;
    let served = up.start()?;
    let reads = in_turns(rounds, |turn, round| {
        rate(|| if turn == 0 { read_stream(&stream(round)) } else { plain(server, None) })
    })?;
    line("cold sequential read", "MB/s", "plain GETs", reads);

    if let Some(program) = juicefs {
        up.ask("policy set default --tier s3-only")?;
        let peer = JuiceFs::start(
            &dir.join("juicefs"),
            program,
            Some(&format!("http://{}/{BUCKET}", server.address)),
        )?;
        let ([first, second], mut whole) = (peer.mounts(), Vec::new());
        let writes = in_turns(rounds, |turn, round| {
            let (before, began) = (number(&served.status()?, "/bucket/uploaded_bytes")?, Instant::now());
            let rate = rate(|| write_stream(&[&mount, &first][turn].join(format!("stream-{round}"))))?;
            if turn == 0 {
                uploaded(&served, before, (STREAM - OBJECT) * MIB)?;
                whole.push(((STREAM - OBJECT) * MIB) as f64 / 1e6 / began.elapsed().as_secs_f64());
            }
            Ok(rate)
        })?;
        line("stream, until fsync returns", "MB/s", "JuiceFS", writes);
        line("stream, until it is in the bucket", "MB/s", "JuiceFS", [super::median(whole), writes[1]]);
        served.stop()?;
        let served = up.start()?;
        offloaded(&served)?;
        let reads = in_turns(rounds, |turn, round| {
            rate(|| read_stream(&[&mount, &second][turn].join(format!("stream-{round}"))))
        })?;
        line("cold read", "MB/s", "JuiceFS", reads);
        let (mut rates, mut requests) = ([0.0; 2], [0.0; 2]);
        for (turn, mount) in [&mount, &first].into_iter().enumerate() {
            let (before, began) = (server.requests()?, Instant::now());
            small_files(&mount.join("small"))?;
            rates[turn] = SMALL_FILES as f64 / began.elapsed().as_secs_f64();
            offloaded(&served)?;
            requests[turn] = (server.requests()? - before) as f64;
        }
        line("10,000 files of 16 KiB, one round", "files/s", "JuiceFS", rates);
        line("their requests", "requests", "JuiceFS", requests);
        served.stop()?;
    } else {
        served.stop()?;
    }
    Ok(table)
}

/// In MB/s, of something that moves one stream.
pub(super) fn rate(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let began = Instant::now();
    work().map(|()| (STREAM * MIB) as f64 / 1e6 / began.elapsed().as_secs_f64())
}

fn slowly_until(served: &Served, what: &str, is: impl Fn(&serde_json::Value) -> bool) -> anyhow::Result<()> {
    wait::pausing(Duration::from_millis(50)).until(WITHIN, what, || Ok(is(&served.status()?)))
}

fn uploaded(served: &Served, before: u64, bytes: usize) -> anyhow::Result<()> {
    slowly_until(served, "uploaded", |status| {
        status["bucket"]["uploaded_bytes"].as_u64() >= Some(before + bytes as u64)
    })
}

fn offloaded(served: &Served) -> anyhow::Result<()> {
    slowly_until(served, "an empty disk", |status| status["disks"][0]["fragments"] == 0)
}

/// One stream in objects, two at a time: PUTs of a file, or GETs.
fn plain(server: &Versitygw, file: Option<&Path>) -> anyhow::Result<()> {
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--fail",
        "--noproxy",
        "*",
        "--parallel",
        "--parallel-immediate",
        "--parallel-max",
        "2",
    ]);
    curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
    curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    for number in 0..STREAM / OBJECT {
        file.map(|file| curl.arg("--upload-file").arg(file));
        curl.args(["--output", "/dev/null", &format!("http://{}/{BUCKET}/plain/{number}", server.address)]);
    }
    shell::read(&mut curl).map(drop)
}

pub(super) fn write_stream(path: &Path) -> anyhow::Result<()> {
    let (mut file, block) = (File::create(path)?, content(2, MIB));
    (0..STREAM).try_for_each(|_| file.write_all(&block))?;
    Ok(file.sync_all()?)
}

pub(super) fn read_stream(path: &Path) -> anyhow::Result<()> {
    let (mut file, mut block) = (File::open(path)?, vec![0; MIB]);
    (0..STREAM).try_for_each(|_| file.read_exact(&mut block))?;
    ensure!(block == content(2, MIB), "the stream differs");
    Ok(())
}

fn small_files(dir: &Path) -> anyhow::Result<()> {
    fs::create_dir(dir)?;
    (0..SMALL_FILES)
        .try_for_each(|number| fs::write(dir.join(number.to_string()), content(number as u64, SMALL_SIZE)))?;
    Ok(File::open(dir)?.sync_all()?)
}
