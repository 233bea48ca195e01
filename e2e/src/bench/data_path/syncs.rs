//! Synced writes of 4 KiB on shared and on encrypted volumes, against an exclusive volume without encryption.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use random::Random;

use super::cluster::{Cluster, Setup};
use super::files::{BLOCK, TestFile};
use super::table::{Goal, Table, in_turns};
use super::{MIB, Run};
use crate::bench::median;

const WRITES: u64 = 300;

/// Measures three volumes of each binary.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let keys = run.dir.join("keys");
    fs::write(&keys, format!("1:{}", "k".repeat(32)))?;
    let cached = vec!["--shared".into(), "--consistency=cached".into()];
    let encrypted = Setup {
        client_flags: vec![format!("--key-file={}", keys.display())],
        volume_flags: &["--encryption=aes-256-gcm"],
        ..Setup::default()
    };
    let kinds = [
        ("exclusive", Setup::default()),
        ("cached", Setup { client_flags: cached, ..Setup::default() }),
        ("encrypted", encrypted),
    ];
    let (file, mut volumes) = (&TestFile::set("files", 1, 16 * MIB)[0], Vec::new());
    for binary in run.binaries {
        for (kind, setup) in &kinds {
            let name = format!("{} {kind}", binary.name);
            let mut cluster = Cluster::start(&run.home(&name), binary, setup.clone())?;
            let mount = cluster.mount()?;
            file.create(&mount)?.sync_all()?;
            volumes.push((name, (mount, cluster)));
        }
    }
    let rounds = in_turns("syncs", run.args.rounds, &mut volumes, |(mount, _), round| {
        latencies(mount, file, run.scaled(WRITES), round)
    })?;
    let mut table = Table::of_comparisons();
    for (figure, work) in ["4 KiB overwrite + fdatasync", "4 KiB append + fsync"].into_iter().enumerate() {
        let times: Vec<f64> = rounds.iter().map(|rounds| rounds.medians()[figure]).collect();
        for (at, (kind, _)) in kinds.iter().enumerate() {
            let row = format!("{work}, {kind}");
            if at > 0 {
                table.compare(&row, "µs", times[at], Some(("exclusive", times[0])), Goal::RatioAtMost(1.3));
            }
            table.compare_with_old(&row, "µs", times[at..].iter().copied().step_by(kinds.len()), Goal::None);
        }
    }
    Ok(table.0)
}

/// The median times of an overwrite and of an append, in µs.
fn latencies(mount: &Path, file: &TestFile, writes: u64, round: u64) -> anyhow::Result<[f64; 2]> {
    let (block, mut random) = (random::content(round, BLOCK as usize), Random::new(round));
    let time = |write: &mut dyn FnMut(u64) -> std::io::Result<()>| {
        let times = (0..writes).map(|number| {
            let began = Instant::now();
            write(number).map(|()| began.elapsed().as_secs_f64() * 1e6)
        });
        times.collect::<Result<_, _>>().map(median)
    };
    let (old, new) = (
        File::options().write(true).open(mount.join(&file.name))?,
        File::create(mount.join(format!("log-{round}")))?,
    );
    let overwrite = time(&mut |_| {
        old.write_all_at(&block, random.below(file.bytes / BLOCK) * BLOCK).and_then(|()| old.sync_data())
    })?;
    let append = time(&mut |number| new.write_all_at(&block, number * BLOCK).and_then(|()| new.sync_all()))?;
    Ok([overwrite, append])
}
