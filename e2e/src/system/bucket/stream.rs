//! A cold stream from the bucket, through the agents of a cluster.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::ensure;
use random::content;
use tooling::tree;

use super::{MIB, RPO, await_heat, has, write_synced};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::s3::{self, S3};
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::{Run, Tally};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);
const SIZE: usize = 256 * MIB;
const GETS_PER_GIB_MAX: u64 = 200;

/// Runs the test on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (dir, address) = (run.scratch("bucket-stream")?, SocketAddr::from((SERVER, 9_000)));
    let (store, key) = s3::flags(&dir.join("s3"), address)?;
    let flags = [[store.clone(), vec![key, RPO.into()]].concat(), store];
    let shape = Shape { clients: 0, plain_disks: true, capacity: 512 << 20, flags, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let s3 = S3::start_in(&dir.join("s3"), &lab.add_outsider(SERVER)?, address, false)?;
    let has_passed = tally.test("bucket", "a cold stream takes at most 200 GETs for each GiB", || {
        let bytes = content(run.seed, SIZE);
        ask(&lab, "volume create data --redundancy replica:1 --compression none --tier local")?;
        write_synced(&mount(&mut lab, 1, "data", false)?.join("cold"), &bytes)?;
        lab.remove_client(1)?;
        // Only now, so that the speed of the writer does not decide the size of the blobs.
        ask(&lab, "policy set data --tier s3-only")?;
        await_heat(|line| ask(&lab, line), "offloaded_bytes", SIZE)?;
        let (mount, before) = (mount(&mut lab, 2, "data", false)?, s3.gets());
        has(&mount.join("cold"), &bytes)?;
        let per_gib = (s3.gets() - before) * (1 << 30) / SIZE as u64;
        println!("bucket: a cold stream took {per_gib} GETs for each GiB");
        ensure!((1..=GETS_PER_GIB_MAX).contains(&per_gib), "{per_gib} GETs for each GiB");
        Ok(())
    });
    if has_passed { lab.down() } else { Ok(()) }
}
