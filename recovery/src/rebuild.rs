//! `holdfast rebuild`: turns the newest recovery point of a bucket into a data directory.
//!
//! The metadata is built and checked beside its final place. Only then is the prefix taken over, so a rebuild that fails leaves the
//! old installation alone. A drill takes nothing over, and its metadata says that it must never write to the bucket.

mod outcome;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use bucket::Bucket;
use clock::SystemClock;
use codec::RecoveryKey;
use daemon::data_dir::{DataDir, Found, SetupState, inspect};
use daemon::tuning::Tuning;
use metadata::{Offline, Options, Reader, Restored, owner};
use namespace::{Command, PlacementChange, RowsMut};
use object::ObjectStore;
use types::{Epoch, VolumeId};
use uuid::Uuid;
use volumes::FixedSizes;

use self::outcome::Origin;
pub use self::outcome::{Outcome, Volume};
use crate::advance::{Seen, advance};
use crate::blobs::Depth;
use crate::points::Points;
use crate::{NO_NODE, Terminal, backup_file, blobs, runtime, takeover};

/// What is rebuilt.
pub enum Source<'a> {
    /// The newest recovery point, which this key opens.
    Bucket(RecoveryKey),
    /// A metadata backup, for a drill.
    Backup(&'a Path),
}

/// What to rebuild, and how.
pub struct Request<'a> {
    /// The bucket with its prefix.
    pub store: Arc<dyn ObjectStore>,
    /// Where the metadata comes from.
    pub source: Source<'a>,
    /// The new data directory, which must be missing or empty. Without one, this is a rehearsal, which changes nothing
    /// and verifies all file data.
    pub data: Option<&'a Path>,
    /// Rebuild for a drill, which never changes the bucket.
    pub read_only: bool,
    /// Take the bucket over without asking.
    pub yes: bool,
    /// Do not look for the blobs.
    pub skip_check: bool,
    /// Pass over a recovery point that the store fails to return.
    pub allow_older: bool,
    /// Keep all volumes in partition 0, even if the cluster had several sets of servers.
    pub one_partition: bool,
}

/// A [`Source`] that was found to be readable.
enum Opened<'a> {
    Bucket(Points),
    Backup(&'a Path),
}

/// Rebuilds, or rehearses it.
pub fn run(request: Request<'_>, terminal: &dyn Terminal) -> anyhow::Result<Outcome> {
    let Request { store, source, data, read_only, yes, skip_check, allow_older, one_partition } = request;
    data.map(must_be_new).transpose()?;
    let runtime = runtime()?;
    let source = match source {
        Source::Backup(file) => {
            let cluster = Uuid::from_bytes(backup_file::verify(file, terminal)?.0.cluster);
            if !skip_check {
                runtime.block_on(must_be_of_cluster(&Bucket { store: Arc::clone(&store), cluster }))?;
            }
            Opened::Backup(file)
        }
        Source::Bucket(key) => Opened::Bucket(Points::find(&runtime, Arc::clone(&store), key, terminal)?),
    };
    let takes_over = data.is_some() && !read_only;
    if let Opened::Bucket(points) = &source
        && takes_over
        && !yes
    {
        takeover::confirm(&runtime, points, terminal)?;
    }
    let scratch;
    let path = match data {
        Some(path) => path,
        None => {
            scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
            scratch.path()
        }
    };
    let mut dir = DataDir::create(path, NO_NODE)?;
    ensure!(dir.identity().state == SetupState::Creating, "{} is in use", path.display());
    dir.clear_unfinished()?;

    let options =
        Options { reclaim: false, ..Options::tuned(&Tuning::from_env()?, Arc::new(SystemClock::new()))? };
    let (origin, restored, point) = match &source {
        Opened::Bucket(points) => {
            let (point, restored) = points.unpack(&runtime, path, &options, allow_older, terminal)?;
            (Origin::of(point.root()), restored, Some(point))
        }
        Opened::Backup(file) => {
            let (origin, restored) = without_disks(file, path, &options, terminal)?;
            (origin, restored, None)
        }
    };
    let taken = point.filter(|_| takes_over);
    let latest = taken.map(|point| runtime.block_on(takeover::latest_generation(point))).transpose()?;
    let seen = Seen { epoch: Epoch(latest.unwrap_or(0)), ..Seen::default() };
    let marks = if read_only { marks_of_a_drill() } else { Vec::new() };
    // A drill runs on one machine, and a rehearsal not at all.
    let advanced = advance(&runtime, &restored, options, seen, marks, one_partition || !takes_over)?;

    let (cluster, rows) = (origin.cluster, Offline::open(restored.path()));
    let (bucket, rows) = (Bucket { store, cluster }, rows.context("cannot read the rebuilt metadata")?);
    let depth = match (point, data) {
        _ if skip_check => Depth::Nothing,
        (Some(point), None) => Depth::Data(point.root()),
        // The volumes must be usable soon, and every read verifies its data.
        _ => Depth::Footer,
    };
    let blobs = runtime.block_on(blobs::check(&bucket, &rows, depth, terminal))?;
    let outcome = Outcome::of(&origin, &rows, &bucket, blobs, restored.lost_partitions(), read_only)?;
    drop(rows);
    if advanced.partitions > 1 {
        terminal.note(&crate::partitions_note(advanced.partitions));
    }
    if data.is_some() {
        // The new disks must not change their sizes.
        outcome.volumes.iter().try_for_each(|volume| FixedSizes::of(path).set(VolumeId(volume.id), true))?;
        if let Some(point) = taken {
            runtime.block_on(takeover::take_over(point, advanced.generation))?;
        }
        if read_only {
            owner::mark_drill(path)?;
        }
        restored.install()?;
        owner::mark_rebuilt(path)?;
        dir.update(|identity| (identity.cluster, identity.state) = (cluster, SetupState::Ready))?;
    }
    Ok(outcome)
}

/// A backup does not name its prefix, and with the wrong one every file would look damaged.
async fn must_be_of_cluster(bucket: &Bucket) -> anyhow::Result<()> {
    let (location, cluster) = (bucket.store.location(), bucket.cluster);
    ensure!(
        bucket.is_of_cluster().await.with_context(|| format!("cannot read the owner of {location}"))?,
        "{location} does not belong to cluster {cluster}, whose backup this is; check the bucket and the prefix, or add \
         --skip-check to use them anyway"
    );
    Ok(())
}

fn must_be_new(data: &Path) -> anyhow::Result<()> {
    match inspect(data)? {
        Found::Ours(identity) if identity.state == SetupState::Ready => {
            bail!(
                "{} is the data directory of cluster {}; give a missing or empty directory, or if its disks are intact, \
                 use `holdfast metadata restore --bucket`",
                data.display(),
                identity.cluster
            )
        }
        _ => Ok(()),
    }
}

/// Release 0.2 would ignore the record and take the bucket over. It refuses to start at the raised feature level.
fn marks_of_a_drill() -> Vec<Command> {
    let level = PlacementChange::RaiseLevel { level: namespace::FEATURE_LEVEL };
    let record = PlacementChange::PutRecord { key: placement::DRILL.into(), value: Some(b"true".to_vec()) };
    [level, record].map(Command::Placement).into()
}

/// Builds the metadata of a backup for an installation that has only the bucket.
fn without_disks(
    file: &Path,
    data: &Path,
    options: &Options,
    terminal: &dyn Terminal,
) -> anyhow::Result<(Origin, Restored)> {
    let cannot = || format!("cannot read {}", file.display());
    let input = File::open(file).with_context(cannot)?;
    let size = input.metadata().with_context(cannot)?.len();
    let backup = Reader::open(BufReader::with_capacity(1 << 20, input)).with_context(cannot)?;
    let (cluster, time) = (Uuid::from_bytes(backup.head().cluster), backup.head().taken() / 1_000_000);
    let mut progress = terminal.progress("bytes of metadata");
    let mut amend = |rows: &mut dyn RowsMut| namespace::leave_disks(rows, &BTreeMap::new());
    let built = Restored::build_amended(data, options, backup, &mut amend, &mut |done| progress(done, size));
    Ok((Origin { cluster, time, covered: Vec::new() }, built.with_context(cannot)?))
}
