//! Stage `limits`: the limits of a volume that two nodes mount. The callers themselves count what passes.
//!
//! | module | has |
//! |---|---|
//! | `changes` | limits that change under load, by a command and through the CSI driver |
//! | `load` | callers that count their calls |
//! | `waiting` | callers that wait for a limit: one is killed, and another node needs their file |

mod changes;
mod load;
pub mod waiting;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use tooling::tree;

use self::load::{Call, FILE_BYTES, Meter, under_load};
use super::bucket::write_synced;
use super::snapshots::cluster::ask;
use super::{Run, Tally};
use crate::harness::cluster::{Lab, Shape};

const STAGE: &str = "limits";
const VOLUME: &str = "data";

/// The time within which a change must apply.
const CHANGE_MAX: Duration = Duration::from_secs(2);

/// The time after which callers have used up their burst, and the leader knows their demand.
const SETTLED: Duration = Duration::from_secs(3);

const WINDOW: Duration = Duration::from_secs(4);
const TOLERANCE: f64 = 0.1;

const SMALL: u64 = 4 << 10;
const LARGE: u64 = 256 << 10;

type Test = (&'static str, fn(&mut Mounts) -> anyhow::Result<()>);

const RATES: [Test; 5] = [
    ("two mounts share 20 MiB per second", |mounts| {
        let (calls, limit) = ([Call::Write(LARGE), Call::Read(LARGE)], (20 << 20) / LARGE);
        mounts.expect_shared("--max-bytes-per-second 20MiB", calls, limit, "bytes_per_second")
    }),
    ("two mounts share 500 IOPS", |mounts| {
        mounts.expect_shared("--max-iops 500", [Call::Read(SMALL), Call::Write(SMALL)], 500, "iops")
    }),
    ("two mounts share 200 metadata operations per second", |mounts| {
        mounts.expect_shared("--max-metadata-ops 200", [Call::Stat; 2], 200, "metadata_ops")
    }),
    ("one mount gets what the other does not use", alone),
    ("a change applies to two mounts within 2 s", changes::by_command),
];

/// A shared volume on two nodes, each of which has a file of its own.
struct Mounts {
    lab: Lab,
    files: [PathBuf; 2],
}

impl Mounts {
    /// Runs tests on one cluster. Each begins without limits.
    fn run(run: &Run, tally: &mut Tally, tests: &[Test]) -> anyhow::Result<()> {
        let shape =
            Shape { agents: 1, clients: 0, plain_disks: true, capacity: 1 << 30, ..Shape::for_tests() };
        let mut lab = Lab::start(&run.scratch(STAGE)?.join("lab"), &tree::holdfast(), &shape)?;
        ask(&lab, &format!("volume create {VOLUME} --redundancy replica:1 --consistency cached"))?;
        let files = [1, 2].map(|client| lab.mount(client).join(format!("{VOLUME}/file-{client}")));
        for (client, file) in (1..).zip(&files) {
            lab.start_client(client, &[VOLUME.into()], &["--shared".into()])?;
            write_synced(file, &random::content(client.into(), FILE_BYTES as usize))?;
        }
        let mut mounts = Mounts { lab, files };
        let has_passed = tests.iter().all(|(title, test)| {
            tally.test(STAGE, title, || test(&mut mounts).and_then(|()| mounts.remove_limits()))
        });
        if !has_passed {
            return Ok(());
        }
        (1..=2).try_for_each(|client| mounts.lab.remove_client(client))?;
        mounts.lab.down()
    }

    fn set(&self, flags: &str) -> anyhow::Result<()> {
        let line = format!("policy set {VOLUME} {flags}");
        self.lab.ask_leader(&Vec::from_iter(line.split(' '))).map(drop)
    }

    fn remove_limits(&self) -> anyhow::Result<()> {
        self.set("--max-bytes-per-second none --max-iops none --max-metadata-ops none")
    }

    /// The microseconds for which the requests of a client have waited for one kind of limit.
    fn throttled(&self, client: u8, kind: &str) -> anyhow::Result<u64> {
        self.lab.volume_counter(client, VOLUME, &format!("/throttled_microseconds/{kind}"))
    }

    /// Both mounts want more than their half of a limit, which is given in calls per second.
    fn expect_shared(&self, flags: &str, calls: [Call; 2], limit: u64, kind: &str) -> anyhow::Result<()> {
        self.set(flags)?;
        let before = [self.throttled(1, kind)?, self.throttled(2, kind)?];
        under_load(&[(&self.files[0], calls[0]), (&self.files[1], calls[1])], |meter| {
            let rates = expect_rate(meter, SETTLED, limit)?;
            ensure!(
                rates.iter().all(|rate| *rate >= 0.35 * limit as f64),
                "the shares are unfair: {rates:?}"
            );
            Ok(())
        })?;
        for (client, before) in (1..).zip(before) {
            ensure!(self.throttled(client, kind)? > before, "client {client} reports no wait for {kind}");
        }
        Ok(())
    }
}

/// Checks the rates that limits allow.
pub fn rates(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "a change through the CSI driver applies within 2 s", || changes::by_driver(run));
    Mounts::run(run, tally, &RATES)
}

/// Requires that the calls per second of all mounts together are close to the limit after `delay`. Returns those of each.
fn expect_rate(meter: &Meter, delay: Duration, limit: u64) -> anyhow::Result<Vec<f64>> {
    let rates = meter.rates(delay, WINDOW);
    let ratio = rates.iter().sum::<f64>() / limit as f64;
    println!("{STAGE}: {rates:.1?} calls per second are {:.1} % of {limit}", ratio * 100.0);
    ensure!((ratio - 1.0).abs() <= TOLERANCE, "{rates:.1?} calls per second pass instead of {limit}");
    Ok(rates)
}

/// The load moves from one mount to the other, so a share that is not given back would show.
fn alone(mounts: &mut Mounts) -> anyhow::Result<()> {
    mounts.set("--max-iops 500")?;
    mounts.files.iter().try_for_each(|file| {
        under_load(&[(file, Call::Read(SMALL))], |meter| expect_rate(meter, SETTLED, 500).map(drop))
    })
}
