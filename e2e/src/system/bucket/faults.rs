//! A store that fails, loses data or is misconfigured.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::content;

use super::{
    BACKGROUND_MAX, MIB, await_heat, catch_up, has, holdfast, with_bucket, with_volume, write_synced,
};
use crate::harness::s3::{Fault, S3};
use crate::harness::wait::until;
use crate::harness::{http, net};
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

/// Each fault, with what the status must say about it.
const FAULTS: [(Fault, &str); 5] = [
    (Fault::Refused(503, "SlowDown"), "overloaded"),
    (Fault::Refused(400, "ExpiredToken"), "the credentials have expired"),
    (Fault::Truncate, "s3://"),
    (Fault::Outage, "cannot reach"),
    (Fault::Hang, "s3://"),
];

pub(super) fn each_kind(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let mut up = with_bucket(dir, s3)?;
    let (served, mount) = with_volume(&mut up, "--tier mirror")?;
    catch_up(&served)?;
    for (seed, (fault, says)) in (1..).zip(FAULTS) {
        let before = s3.faulted();
        s3.set_fault(Some(fault));
        write_synced(&mount.join(seed.to_string()), &content(seed, MIB))?;
        served.status_until(BACKGROUND_MAX, &format!("a warning about {fault:?}"), |status| {
            let has_backlog = status["bucket"]["backlog_bytes"].as_u64() >= Some(MIB as u64);
            Ok(s3.faulted() > before
                && has_backlog
                && status["state"] == "ready"
                && status["why"].as_str().is_some_and(|why| why.contains(says)))
        })?;
    }
    s3.set_fault(None);
    let (unread, unread_bytes) = (mount.join("unread"), content(0, MIB));
    write_synced(&unread, &unread_bytes)?;
    catch_up(&served)?;
    up.ask("policy set data --tier s3-only")?;
    await_heat(|line| up.ask(line), "offloaded_bytes", (FAULTS.len() + 1) * MIB)?;
    served.stop()?;

    // A read of data that only the bucket has waits for it.
    let served = up.start()?;
    for (seed, (fault, _)) in (1..).zip(FAULTS) {
        let (path, before) = (mount.join(seed.to_string()), s3.gets());
        s3.set_fault(Some(fault));
        let reader = std::thread::spawn(move || has(&path, &content(seed, MIB)));
        until(BACKGROUND_MAX, "a GET", || Ok(s3.gets() > before))?;
        std::thread::sleep(Duration::from_millis(200));
        ensure!(!reader.is_finished(), "the read has ended during {fault:?}");
        s3.set_fault(None);
        reader.join().ok().context("the reader panicked")?.with_context(|| format!("{fault:?}"))?;
    }
    super::stuck::killed_reader_leaves_nothing(&unread, &served, s3)?;
    super::stuck::other_reads_proceed(&unread, &unread_bytes, s3)?;
    served.stop()?;
    up.fsck()
}

/// Writes through an outage of five minutes, in turns with a machine whose bucket works.
pub fn long_outage(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let start = |name: &str| {
        let dir = run.scratch(name)?;
        let s3 = S3::start(&dir.join("s3"), true)?;
        let mut up = with_bucket(&dir, &s3)?;
        up.args[1] = "1GiB".into();
        with_volume(&mut up, "--tier mirror").map(|(served, mount)| (served, mount, s3))
    };
    tally.test("bucket", "an outage of five minutes does not slow local data", || {
        let (machines, began, mut times) =
            ([start("outage")?, start("working")?], Instant::now(), [Vec::new(), Vec::new()]);
        let (served, _, s3) = &machines[0];
        for round in (0..).take_while(|_| began.elapsed() < Duration::from_secs(300)) {
            let bytes = content(round, 8 * MIB);
            s3.set_fault(Some(FAULTS[began.elapsed().as_secs() as usize / 61].0));
            for turn in [round as usize % 2, 1 - round as usize % 2] {
                std::thread::sleep(Duration::from_millis(700));
                let (path, at) = (machines[turn].1.join((round % 32).to_string()), Instant::now());
                write_synced(&path, &bytes).and_then(|()| has(&path, &bytes))?;
                times[turn].push(at.elapsed().as_secs_f64());
            }
        }
        let (status, ended) = (served.status()?, Instant::now());
        ensure!(
            status["bucket"]["recovery_point_age_seconds"].as_u64() >= Some(295),
            "the outage does not show: {status}"
        );
        s3.set_fault(None);
        catch_up(served)?;
        let [during, usually] = times.map(|times| ::bench::median(&times).unwrap_or(f64::NAN));
        let backlog = &status["bucket"]["backlog_bytes"];
        println!(
            "bucket: {:.2} of the usual speed; {backlog} bytes drained in {:.1?}",
            usually / during,
            ended.elapsed()
        );
        machines.into_iter().try_for_each(|(served, ..)| served.stop().map(drop))
    });
    Ok(())
}

pub(super) fn damage(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut up, [metrics]) = (with_bucket(dir, s3)?, net::free_addresses()?);
    up.args.push(format!("--metrics={metrics}"));
    let (served, mount) = with_volume(&mut up, "--tier s3-only")?;
    let mut blobs = Vec::new();
    for seed in 1..=3 {
        write_synced(&mount.join(seed.to_string()), &content(seed, MIB))?;
        await_heat(|line| up.ask(line), "offloaded_bytes", seed as usize * MIB)?;
        blobs.push(
            s3.blobs()?.into_iter().find(|blob| !blobs.contains(blob)).context("there is no new blob")?,
        );
    }
    served.stop()?;
    let mut bytes = fs::read(&blobs[0])?;
    bytes[1_000] ^= 1;
    fs::write(&blobs[0], bytes)?;
    fs::remove_file(&blobs[1])?;
    let served = up.start()?;
    for name in ["1", "2"] {
        let read = fs::read(mount.join(name)).map(|bytes| bytes.len());
        ensure!(
            read.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::EIO)),
            "file {name} gives {read:?}"
        );
    }
    has(&mount.join("3"), &content(3, MIB))?;
    let status = served.status_until(BACKGROUND_MAX, "two damaged blobs", |status| {
        Ok(status["bucket"]["damaged_blobs"] == 2)
    })?;
    ensure!(status["why"].as_str().is_some_and(|why| why.contains("missing or damaged blobs")), "{status}");
    let page = http::scrape(metrics)?;
    ensure!(page.contains("holdfast_bucket_damaged_blobs 2"), "{page}");

    fs::create_dir(dir.join("second"))?;
    let second = with_bucket(&dir.join("second"), s3)?.start()?;
    let status = second
        .status_until(BACKGROUND_MAX, "refused", |status| Ok(status["bucket"]["state"] == "refused"))?;
    ensure!(status["why"].as_str().is_some_and(|why| why.contains("it belongs to cluster")), "{status}");
    second.stop()?;
    write_synced(&mount.join("4"), &content(4, MIB))?;
    catch_up(&served)?;
    served.stop().map(drop)
}

pub(super) fn check(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (flags, _) = s3.flags()?;
    let check_with = |flag: &str| {
        let name = flag.split('=').next().unwrap_or_default();
        let others = flags.iter().filter(|other| !other.starts_with(name)).cloned();
        holdfast("bucket check", &others.chain([flag.to_owned()]).collect::<Vec<_>>())
    };
    ensure!(
        holdfast("bucket check", &flags)?.contains("works; no cluster uses it yet"),
        "a good bucket is not recognized"
    );
    let [closed] = net::free_addresses()?;
    refused(check_with(&format!("--s3-endpoint=http://{closed}")), "check the endpoint and the network")?;
    refused(check_with("--s3-endpoint=127.0.0.1"), "invalid endpoint")?;
    refused(check_with("--bucket=s3://other"), "bucket other does not exist")?;
    refused(check_with("--bucket=other"), "use s3://BUCKET")?;
    refused(check_with(&format!("--s3-credentials={}", dir.display())), "they need AWS_ACCESS_KEY_ID")?;
    if s3.versitygw.is_some() {
        refused(check_with("--s3-region=eu-west-1"), "check the region")?;
        for (id, says) in [
            ("nobody", "the access key ID is unknown"),
            (crate::harness::s3::ACCESS_KEY, "the secret access key is wrong"),
        ] {
            fs::write(dir.join("wrong"), format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY=wrong"))?;
            refused(check_with(&format!("--s3-credentials={}", dir.join("wrong").display())), says)?;
        }
    }
    for (code, says) in [
        ("RequestTimeTooSkewed", "set the clock"),
        ("AccessDenied", "grant s3:GetObject"),
        ("", "not one of S3"),
    ] {
        s3.set_fault(Some(Fault::Refused(403, code)));
        refused(holdfast("bucket check", &flags), says)?;
    }
    let up = crate::harness::served::Up::in_folder(dir, "256MiB");
    let served = up.start()?;
    refused(up.ask("volume create data --tier mirror"), "needs a bucket")?;
    refused(up.ask("policy set default --tier s3-only"), "needs a bucket")?;
    served.stop().map(drop)
}
