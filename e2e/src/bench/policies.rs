//! The cost of erasure coding, compression and encryption, on one machine with three disks.

mod isal;

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use ::bench::Scale;
use anyhow::Context;
use rustix::fs::OFlags;

use super::snapshots::{in_turns, milliseconds};
use crate::harness::served::Up;

const SCALE: Scale = Scale { big_bytes: 256 << 20, ..Scale::FULL };

/// Of the file that is read.
const PAGES: u64 = 16_384;
const READS: u64 = 2_000;

/// Names, and the flags of `volume create`.
const VOLUMES: [(&str, &str); 5] = [
    ("copies", "--redundancy replica:3"),
    ("coded", "--redundancy ec:2+1"),
    ("plain", "--redundancy replica:1"),
    ("encrypted", "--redundancy replica:1 --encryption aes-256-gcm"),
    ("lz4", "--redundancy replica:1 --compression lz4"),
];

/// Measures everything, and returns the table.
pub fn run(dir: &Path, rounds: usize) -> anyhow::Result<String> {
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
    for (row, rates) in
        ["encoding `4+2`", "decoding two lost shards of `4+2`"].into_iter().zip(isal::rates(rounds)?)
    {
        line(row, "MB/s", "ISA-L", rates);
    }
    let mut up = Up::in_folder(dir, "2GiB");
    fs::write(dir.join("keys"), format!("1:{}", "k".repeat(32)))?;
    up.args.extend([format!("--key-file={}", dir.join("keys").display()), "--redundancy=replica:3".into()]);
    up.args.extend((1..=3).map(|disk| format!("--disk={}", dir.join(format!("disk-{disk}")).display())));
    let served = up.start()?;
    VOLUMES
        .iter()
        .try_for_each(|(name, flags)| up.ask(&format!("volume create {name} {flags}")).map(drop))?;
    served.stop()?;
    VOLUMES.iter().try_for_each(|(name, _)| up.also_mount(name).map(drop))?;
    let served = up.start()?;
    let big_file = ::bench::rows().iter().find(|row| row.name == "big-file").context("the row is missing")?;
    for (row, other, pair) in
        [("`ec:2+1`", "`replica:3`", ["coded", "copies"]), ("encrypted", "plain", ["encrypted", "plain"])]
    {
        let rates = in_turns(rounds, |turn, round| {
            let dir = dir.join(pair[turn]).join(round.to_string());
            fs::create_dir(&dir).and_then(|()| big_file.prepare_in(&dir, &SCALE))?;
            let rate = big_file.rate_in(&dir, &SCALE)?;
            fs::remove_dir_all(&dir)?;
            Ok(rate)
        })?;
        line(&format!("streaming writes, {row}"), "MB/s", other, rates);
    }
    // Half of it is zeros, so that it is compressed.
    let content: Vec<u8> = random::content(1, PAGES as usize * 2_048)
        .chunks(32)
        .flat_map(|part| [part, &[0; 32]].concat())
        .collect();
    for (name, _) in VOLUMES {
        let path = dir.join(name).join("read");
        fs::write(&path, &content).and_then(|()| File::open(&path)?.sync_all())?;
    }
    let reads = |pair: [&str; 2]| {
        in_turns(rounds, |turn, round| random_reads(&dir.join(pair[turn]).join("read"), round))
    };
    for (row, name) in [("`ec:2+1`", "coded"), ("encrypted", "encrypted"), ("LZ4", "lz4")] {
        line(&format!("uncached 4 KiB reads, {row}"), "/s", "plain", reads([name, "plain"])?);
    }
    served.stop()?;
    up.args.retain(|arg| !arg.ends_with("disk-1"));
    up.args.push("--allow-missing-disks".into());
    let served = up.start()?;
    line("uncached 4 KiB reads, `ec:2+1` without a disk", "/s", "`replica:3`", reads(["coded", "copies"])?);
    served.stop()?;
    (1..=3).try_for_each(|disk| fs::remove_file(dir.join(format!("disk-{disk}"))))?;
    fs::remove_dir_all(&up.data).context("remove the data")?;
    Ok(table)
}

fn random_reads(path: &Path, round: usize) -> anyhow::Result<f64> {
    let file = File::options().read(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path)?;
    let (mut random, mut page) = (random::Random::new(round as u64), [0; 4_096]);
    let took = milliseconds(|| {
        Ok((0..READS).try_for_each(|_| file.read_exact_at(&mut page, random.below(PAGES) * 4_096))?)
    })?;
    Ok(READS as f64 * 1e3 / took)
}
