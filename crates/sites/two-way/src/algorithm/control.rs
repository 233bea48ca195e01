//! Starts, resets and ends the replication of a volume. These need no replicator, change no file, and can be repeated.

use namespace::two_way::{SNAPSHOT_PREFIX, STATE_KEY, Step, TwoWayChange};
use namespace::wire::Wire;
use namespace::{Answer, Query, SnapshotAnswer, SnapshotQuery};
use types::{Errno, Ino, Nanos};

use crate::algorithm::conflicts;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Metadata;
use crate::algorithm::ledger::{ARRIVALS, IDS, INODES, Phase, SKIPPED, State, TOMBSTONES, Table};
use crate::algorithm::protocol::Side;
use crate::algorithm::volume::{self, PAGE, Volume, stored};

/// How often the state is read again because the replicator has changed it.
const ATTEMPTS: u32 = 32;

/// How the replication of a volume stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    /// Which site this is.
    pub side: Side,
    /// The time of this site's newest snapshot that the peer has merged, by this site's clock.
    pub synced: Option<Nanos>,
    /// How many turns this site has taken.
    pub turns: u64,
    /// The conflicts that nobody has resolved. Both sites have the same ones.
    pub open_conflicts: u64,
    /// How many conflicts this site has ever decided.
    pub decided_conflicts: u64,
}

/// Reads the [`Summary`].
pub async fn summary(metadata: &dyn Metadata) -> Result<Summary> {
    let volume = Volume::open(metadata).await?;
    let State { side, synced, turn, conflicts, .. } = volume.state;
    Ok(Summary {
        side,
        synced,
        turns: turn,
        open_conflicts: conflicts::count(&volume).await?,
        decided_conflicts: conflicts,
    })
}

fn initial(side: Side) -> State {
    State {
        side,
        // With nothing to merge, the arbiter makes the first offer at once.
        phase: if side == Side::Arbiter { Phase::Merging } else { Phase::Offering },
        run: 0,
        turn: 0,
        base: None,
        received: None,
        offer: None,
        offered: Nanos(0),
        accepted: Nanos(0),
        synced: None,
        conflicts: 0,
    }
}

/// Makes a volume a two-way volume. Returns `false` if it is one already.
pub async fn create(metadata: &dyn Metadata, side: Side) -> Result<bool> {
    let refused = |why: &str| Err(Error::Refused(why.into()));
    match Volume::open(metadata).await {
        Ok(volume) if volume.state.side == side => return Ok(false),
        Ok(_) => return refused("it is already replicated in the other role"),
        Err(Error::NotReplicated) => check_suitable(metadata).await?,
        Err(error) => return Err(error),
    }
    let steps = vec![
        Step::Expect(STATE_KEY.into(), None),
        Step::Put(STATE_KEY.into(), stored(&initial(side), false)),
    ];
    match volume::change(metadata, TwoWayChange::Transaction(steps)).await {
        Err(Error::Rejected(Errno::EBUSY)) => {
            refused("it is mounted exclusively or being rolled back; two-way replication needs shared mounts")
        }
        Err(Error::Rejected(Errno::EUCLEAN)) => {
            refused("it was not unmounted cleanly; mount and unmount it once")
        }
        Err(Error::Rejected(Errno::EROFS)) => refused("it is read-only"),
        Err(Error::Rejected(Errno::EEXIST)) => refused("it is already replicated one way"),
        Err(Error::Rejected(Errno::EOPNOTSUPP)) => {
            refused("replication needs feature level 1; finish the upgrade first")
        }
        outcome => outcome.map(|_| true),
    }
}

async fn check_suitable(metadata: &dyn Metadata) -> Result<()> {
    let volume = metadata.volume();
    if matches!(metadata.read(Query::Volume { volume }).await?, Answer::Volume(info) if info.options.is_block())
    {
        return Err(Error::Refused(
            "it is a block volume, and the writes of two sites to one device cannot be merged; replicate it one way".into(),
        ));
    }
    if matches!(metadata.read(Query::Quotas { volume, after: Ino(0), max: 1 }).await?, Answer::Quotas(all) if !all.is_empty())
    {
        return Err(Error::Refused(
            "it has directory quotas, which two-way replication does not support".into(),
        ));
    }
    if let Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) =
        metadata.read(Query::Snapshots(SnapshotQuery::Catalog(volume))).await?
        && catalog
            .snapshots
            .iter()
            .any(|snapshot| !snapshot.is_deleted && snapshot.name.starts_with(SNAPSHOT_PREFIX.as_bytes()))
    {
        return Err(Error::Refused(format!(
            "snapshot names that start with {SNAPSHOT_PREFIX} are reserved; delete those snapshots"
        )));
    }
    Ok(())
}

/// Makes it an ordinary volume again.
pub async fn delete(metadata: &dyn Metadata) -> Result<()> {
    match close(metadata).await {
        Ok(volume) => volume.commit(vec![Step::Put(STATE_KEY.into(), None)]).await,
        Err(Error::NotReplicated) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Forgets what the sites had in common. Once the peer has done the same, both end up with the files of both.
pub async fn resync(metadata: &dyn Metadata) -> Result<()> {
    let restart = |state: &mut State| {
        // A fenced replicator may still take the snapshots of its turn, so their names are not used again.
        *state = State {
            run: state.run + 1,
            turn: state.turn + 1,
            conflicts: state.conflicts,
            ..initial(state.side)
        };
    };
    close(metadata).await?.advance(Vec::new(), restart).await
}

/// Fences the replicator, and deletes everything of the replication but its state.
async fn close(metadata: &dyn Metadata) -> Result<Volume<'_>> {
    let mut failures = 0;
    let volume = loop {
        let mut volume = Volume::open(metadata).await?;
        let fence = |state: &mut State| (state.phase, state.base) = (Phase::Closing, None);
        match volume.advance_with(Vec::new(), false, fence).await {
            Err(Error::Rejected(Errno::EAGAIN)) if failures < ATTEMPTS => failures += 1,
            outcome => break outcome.map(|()| volume)?,
        }
    };
    volume.delete_staged().await?;
    empty(&volume, &ARRIVALS).await?;
    empty(&volume, &SKIPPED).await?;
    empty(&volume, &IDS).await?;
    empty(&volume, &INODES).await?;
    volume.delete_snapshots().await?;
    empty(&volume, &TOMBSTONES).await?;
    Ok(volume)
}

pub(crate) async fn empty<T: Wire>(volume: &Volume<'_>, table: &Table<T>) -> Result<()> {
    let mut cursor = 0;
    while let Some(page) = volume.scan(table, &mut cursor, PAGE).await? {
        let steps = page.iter().map(|(number, _)| table.delete(*number)).collect();
        volume.commit(steps).await?;
    }
    Ok(())
}
