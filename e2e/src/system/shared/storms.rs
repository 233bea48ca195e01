//! Full load on four nodes: all storms of `coherence` at once. Each client holds a lock that another one keeps asking for, so it would
//! be fenced as soon as it counted as silent.

use std::fs::{File, TryLockError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::nodes::{args, mounts};
use crate::harness::cluster::Lab;
use crate::system::Run;
use crate::system::coherence;

const STORMS: [&str; 4] = ["replaced", "renamed", "created", "removed"];

/// The case.
pub fn run(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let mounts = mounts(lab);
    let open = |client: usize, lock: usize| {
        File::create(mounts[client % mounts.len()].join(format!("held-{lock}"))).context("open a lock file")
    };
    let mut locks = Vec::new();
    for client in 0..mounts.len() {
        let (holder, asker) = (open(client, client)?, open(client + 1, client)?);
        holder.lock().context("take a lock")?;
        locks.push((holder, asker));
    }
    let ask = || {
        locks.iter().zip(1..).try_for_each(|((_, asker), client)| {
            let asked = asker.try_lock();
            ensure!(matches!(asked, Err(TryLockError::WouldBlock)), "the lock of client {client}: {asked:?}");
            Ok(())
        })
    };
    // Only a long run judges how long calls take.
    let storms =
        coherence::Args { patient: !run.long, ..args(run, mounts.clone(), run.size(1_000, 10_000, 50_000)) };
    let end = Instant::now() + Duration::from_secs(run.count(5, 600));
    coherence::each(0..STORMS.len() + 1, |worker| {
        (run.seed..).take_while(|_| Instant::now() < end).try_for_each(|seed| match STORMS.get(worker) {
            Some(storm) => {
                coherence::run(&coherence::Args { only: vec![storm.to_string()], seed, ..storms.clone() })
            }
            None => ask(),
        })
    })?;
    ask()
}
