//! Counts the inodes of a clone before it is created. It has them at once, so no cap could stop it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use volume_api::{Answer, ErrorCode, Request};

use super::usage::{self, INODES, Listings, Usage};
use super::{full, unknown};
use crate::metadata_client::{MetadataError, VolumeService};
use crate::{Operator, handle};

/// How long an admitted clone counts although no measurement shows it.
const COUNTED_FOR: Duration = Duration::from_secs(60);

struct Admission {
    at: Instant,
    namespace: String,
    inodes: u64,
}

/// The clones that were admitted lately, by name.
#[derive(Default)]
pub struct Admitted(Mutex<HashMap<String, Admission>>);

/// The inodes of a volume or snapshot; 0 if it does not exist, which its cloning reports.
async fn inodes_of(
    source: &str,
    usage: &Usage,
    service: &(impl Listings + VolumeService),
) -> Result<u64, MetadataError> {
    let (volume, snapshot) = handle::parse(&service.cluster_id(), source)?;
    let (name, inodes) = match service.request(&Request::Volume { volume }).await {
        Ok(Answer::Volume(found)) => (found.name, found.inodes),
        Ok(_) => return Err(MetadataError::unexpected()),
        Err(error) if error.kind() != Some(ErrorCode::NotFound) => return Err(error),
        Err(_) => match usage.deleted.get(&volume) {
            Some(name) => (name.clone(), 0),
            None if usage.volumes.iter().any(|(_, one)| one.id == volume) => {
                return Err(unknown("its source was just deleted"));
            }
            None => return Ok(0),
        },
    };
    match snapshot {
        Some(number) => Ok(service.snapshot_inodes(&name, number).await?.unwrap_or(0)),
        None => Ok(inodes),
    }
}

/// Fails if the clone `name` of the handle `source` would take a namespace beyond its quota of inodes.
pub(super) async fn admit(
    name: &str,
    source: &str,
    namespace: &str,
    service: &(impl Listings + VolumeService),
    operator: &Operator,
) -> Result<(), MetadataError> {
    let Some(limit) = usage::limits(INODES, operator).await?.remove(namespace) else { return Ok(()) };
    let usage = operator.limits.usage.get(service, operator).await?;
    let inodes = inodes_of(source, &usage, service).await?;
    let mut admitted = operator.limits.clones.0.lock();
    admitted.retain(|other, one| other != name && one.at.elapsed() < COUNTED_FOR);
    let is_unmeasured =
        |other: &String| usage.volumes.iter().all(|(owner, one)| one.name != *other || owner.is_none());
    let coming = admitted.iter().filter(|(other, one)| one.namespace == namespace && is_unmeasured(other));
    let used = usage.of(namespace, INODES) + coming.map(|(_, one)| one.inodes).sum::<u64>();
    if used + inodes > limit {
        return Err(full(format!(
            "the clone would have {inodes} inodes; {}",
            super::inodes::describe(namespace, used, limit)
        )));
    }
    admitted
        .insert(name.to_owned(), Admission { at: Instant::now(), namespace: namespace.to_owned(), inodes });
    Ok(())
}
