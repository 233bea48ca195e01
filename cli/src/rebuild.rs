//! `holdfast rebuild`: turns the newest recovery point of a bucket into a data directory.

mod outcome;
mod unpack;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use bucket::{Recovery, RecoveryError};
use clock::{Clock, SystemClock};
use daemon::data_dir::{DataDir, Found, SetupState, inspect};
use daemon::tuning::Tuning;
use metadata::{Offline, Options, Restored, Service, owner};
use tokio::runtime::Runtime;
use types::{Epoch, VolumeId};
use volumes::FixedSizes;

use self::outcome::Outcome;
use self::unpack::unpack;
use crate::args::RebuildArgs;
use crate::output::{note, print};
use crate::restore::{NO_NODE, Seen, pass_over};
use crate::server::print_json;
use crate::text::{count, time};

/// Rebuilds, or rehearses it.
pub fn run(args: &RebuildArgs) -> anyhow::Result<ExitCode> {
    let store = crate::bucket::store(&args.store)?.context("give --bucket")?;
    let key = crate::bucket::recovery_key(&args.recovery_key)?;
    args.data.as_deref().map(must_be_new).transpose()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start a runtime")?;
    let found = runtime.block_on(Recovery::find(Arc::clone(&store), &key));
    let (points, unreadable) = found.with_context(|| format!("cannot rebuild from {}", store.location()))?;
    if unreadable > 0 {
        note(format_args!(
            "warning: {} cannot be opened, and may be newer than the one that is used",
            count(unreadable as u64, "recovery point")
        ));
    }
    let scratch;
    let path = match &args.data {
        Some(path) => path,
        None => {
            scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
            scratch.path()
        }
    };
    let mut dir = DataDir::create(path, NO_NODE)?;
    ensure!(dir.identity().state == SetupState::Creating, "{} is in use", path.display());
    dir.clear_unfinished()?;
    let (point, restored, generation) = newest_usable(&runtime, &points, path)?;
    let rows = Offline::open(restored.path()).context("cannot read the rebuilt metadata")?;
    let outcome = runtime.block_on(Outcome::of(point, &rows))?;
    drop(rows);
    if !args.rehearse {
        // The new disks must not change their sizes.
        outcome.volumes.iter().try_for_each(|volume| FixedSizes::of(path).set(VolumeId(volume.id), true))?;
        runtime.block_on(point.take_over(generation)).context("cannot take the bucket over")?;
        restored.install()?;
        owner::mark_rebuilt(path)?;
        dir.update(|identity| {
            (identity.cluster, identity.state) = (point.root().cluster, SetupState::Ready)
        })?;
    }
    if args.json { print_json(&outcome) } else { print(outcome.text(args.data.as_deref())) }?;
    Ok(if outcome.is_as_promised() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn must_be_new(data: &Path) -> anyhow::Result<()> {
    match inspect(data)? {
        Found::Ours(identity) if identity.state == SetupState::Ready => {
            bail!(
                "{} is the data directory of cluster {}; give a missing or empty directory",
                data.display(),
                identity.cluster
            )
        }
        _ => Ok(()),
    }
}

/// Builds the metadata of the newest point whose objects are intact. Also returns its new generation.
fn newest_usable<'a>(
    runtime: &Runtime,
    points: &'a [Recovery],
    data: &Path,
) -> anyhow::Result<(&'a Recovery, Restored, u32)> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let options = Options { reclaim: false, ..Options::tuned(&Tuning::from_env()?, Arc::clone(&clock))? };
    for point in points {
        let restored = match unpack(runtime, point, data, &options) {
            Err(error) if matches!(error.downcast_ref(), Some(RecoveryError::Damaged(_))) => {
                note(format_args!(
                    "warning: skipping the recovery point of {}: {error}",
                    time(point.root().time)
                ));
                continue;
            }
            unpacked => unpacked.context("cannot read the recovery point")?,
        };
        let service = Service::open(restored.path(), options).context("cannot open the rebuilt metadata")?;
        runtime.block_on(async {
            let seen = Seen { epoch: Epoch(point.latest_generation().await?), ..Seen::default() };
            pass_over(&service, seen, clock.now()).await?;
            let stopped = service.close().await;
            ensure!(stopped.closed, "the rebuilt metadata service failed: {stopped}");
            Ok(())
        })?;
        drop(service);
        let generation = namespace::generation(&Offline::open(restored.path())?)?;
        return Ok((point, restored, generation.0));
    }
    bail!("every recovery point has a missing or damaged object; put those objects back")
}
