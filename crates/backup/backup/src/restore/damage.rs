//! Names the files that a partial restore could not complete. Earlier attempts may have met them, so they are found afterwards.

use std::collections::BTreeSet;

use backup_format::{Entry, Index, Keys};
use namespace::replication::{GAPS_MAX, ReplicationAnswer, ReplicationQuery};
use namespace::{Answer, SnapshotAnswer};
use one_way::Site;
use types::{Ino, VolumeId};

use super::pages::of_index;
use super::{Outcome, RestoreError};

const NAMED_MAX: usize = 1_000;

/// The files of a completely imported volume that have a gap, or have lost a logged write.
pub(super) async fn list(site: &Site, volume: VolumeId, index: &Index) -> Result<Outcome, RestoreError> {
    let mut without_writes = BTreeSet::new();
    let mut logged = index.contents(vec![Keys::all_logged()]);
    while let Some((entry, data)) = logged.next().await.map_err(of_index)? {
        if let (Entry::Logged { ino, .. }, Err(_)) = (entry, data) {
            without_writes.insert(ino);
        }
    }
    let (mut damaged_files, mut named) = (without_writes.len() as u64, BTreeSet::new());
    named.extend(without_writes.iter().copied().take(NAMED_MAX));
    let (mut next, mut last) = (Some((Ino(0), 0)), None);
    while let Some(from) = next {
        let query = ReplicationQuery::Gaps { volume, from, max: GAPS_MAX as u32 };
        let gaps;
        (gaps, next) = match site.service.read(query.into()).await? {
            Answer::Snapshots(SnapshotAnswer::Replication(ReplicationAnswer::Gaps(gaps, next))) => {
                (gaps, next)
            }
            Answer::Failed(errno) => return Err(RestoreError::of_errno(errno)),
            other => return Err(other.unexpected("a query for gaps").into()),
        };
        for ino in gaps.iter().map(|gap| gap.ino) {
            if last.replace(ino) != Some(ino) && !without_writes.contains(&ino) {
                damaged_files += 1;
                named.extend((named.len() < NAMED_MAX).then_some(ino));
            }
        }
    }
    if named.is_empty() {
        return Ok(Outcome::default());
    }
    let mut damaged: Vec<String> = index.paths(&named).await.map_err(of_index)?.into_values().collect();
    damaged.sort_unstable();
    Ok(Outcome { damaged_files, damaged })
}
