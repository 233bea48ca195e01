//! Creates, resets, deletes and describes a two-way replication. These run on the leader, and can be repeated.

use meta_client::MetaService;
use namespace::two_way::TwoWayChange;
use namespace::{Answer, Command, Envelope, Query, Reply};
use one_way::{Error, ErrorKind};
use types::{VolumeId, printable};

pub use crate::algorithm::Side;
pub use crate::algorithm::control::Summary;
use crate::algorithm::{Io, Metadata, control};
use crate::error::{public, unavailable};

/// A volume in the leader's own process, where commands need no session.
pub(crate) struct OnLeader<'a>(pub(crate) &'a dyn MetaService, pub(crate) VolumeId);

impl Metadata for OnLeader<'_> {
    fn volume(&self) -> VolumeId {
        self.1
    }

    fn read(&self, query: Query) -> Io<'_, Answer> {
        Box::pin(async { self.0.read(query).await.map_err(unavailable) })
    }

    fn change(&self, change: TwoWayChange) -> Io<'_, Reply> {
        let envelope = Envelope { slot: None, command: Command::TwoWay(self.1, change) };
        Box::pin(async { self.0.call(envelope).await.map_err(unavailable) })
    }
}

/// Makes all of the volumes two-way volumes, or none.
#[border::boxed]
pub async fn create(service: &dyn MetaService, volumes: &[VolumeId], side: Side) -> Result<(), Error> {
    let mut created = Vec::new();
    for &volume in volumes {
        match control::create(&OnLeader(service, volume), side).await.map_err(public) {
            Ok(is_new) => created.extend(is_new.then_some(volume)),
            Err(error) => {
                delete(service, &created).await?;
                let Answer::Volume(info) = service.read(Query::Volume { volume }).await? else {
                    return Err(error);
                };
                return Err(Error::new(
                    error.kind,
                    format!("cannot replicate volume {}: {error}", printable(&info.name)),
                ));
            }
        }
    }
    Ok(())
}

/// Makes them ordinary volumes again. All files stay.
#[border::boxed]
pub async fn delete(service: &dyn MetaService, volumes: &[VolumeId]) -> Result<(), Error> {
    for &volume in volumes {
        control::delete(&OnLeader(service, volume)).await.map_err(public)?;
    }
    Ok(())
}

/// Starts over without a common snapshot. Both sites must do so.
#[border::boxed]
pub async fn resync(service: &dyn MetaService, volumes: &[VolumeId]) -> Result<(), Error> {
    for &volume in volumes {
        control::resync(&OnLeader(service, volume)).await.map_err(public)?;
    }
    Ok(())
}

/// The progress of the slowest volume, and the conflicts of all.
#[border::boxed]
pub async fn state(service: &dyn MetaService, volumes: &[VolumeId]) -> Result<Summary, Error> {
    let mut all = Vec::new();
    for &volume in volumes {
        all.push(control::summary(&OnLeader(service, volume)).await.map_err(public)?);
    }
    let combine = |a: Summary, b: Summary| Summary {
        side: a.side,
        synced: a.synced.min(b.synced),
        turns: a.turns.min(b.turns),
        open_conflicts: a.open_conflicts + b.open_conflicts,
        decided_conflicts: a.decided_conflicts + b.decided_conflicts,
    };
    all.into_iter()
        .reduce(combine)
        .ok_or_else(|| Error::new(ErrorKind::NotFound, "the replication has no volumes"))
}
