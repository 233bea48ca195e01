//! Looks for many blobs, for a rebuild, and verifies their data, for a rehearsal. No failure ends the check with an error: it only
//! decides what is known about a blob.
//!
//! A blob counts as unreadable if it keeps failing while the store answers for other objects. If the store answers for none, the
//! check waits for it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use clock::Clock;
use device::Bytes;
use futures_util::{StreamExt, stream};
use object::ObjectError;
use store::Checksummed;
use types::{BlobKey, BlobRef, ExtentId, ObjectId};

use crate::blob;
use crate::objects::{Bucket, RecoveryPoint};

/// Blobs that are looked for at a time.
const AT_ONCE: usize = 64;

/// Blobs that are read at a time. One GET has the entries that begin in the same window of so many bytes.
const READ_AT_ONCE: usize = 16;
const WINDOW: u32 = 4 << 20;

/// A blob is unreadable after so many failures during which the store answered for another object.
const FAILURES_MAX: u32 = 2;

/// The check stops at so many unreadable blobs, each of which takes seconds.
const UNREADABLE_MAX: usize = 1_000;

/// The pause during an outage, and the number of pauses after which the check stops.
const PAUSE: Duration = Duration::from_secs(5);
const PAUSES_MAX: u32 = 60;

/// An answer about any of these shows that the store is available.
const WITNESSES: [&str; 2] = ["owner", "root/0"];

/// What a check of blobs has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BlobCheck {
    /// The blobs that do not exist, or do not end as they should.
    pub missing: BTreeSet<ObjectId>,
    /// The blobs that exist but have wrong bytes, each with the extents that cannot be read from it.
    pub corrupt: BTreeMap<ObjectId, BTreeSet<ExtentId>>,
    /// The blobs that the store does not return, each with the reason. They may be readable later.
    pub unreadable: BTreeMap<ObjectId, String>,
    /// The number of blobs about which nothing is known.
    pub unchecked: usize,
    /// Why the check has stopped before its end.
    pub stopped: Option<String>,
}

/// The extents that must be readable from each blob, and the keys that open them.
pub struct NeededExtents {
    keys: Vec<BlobKey>,
    by_blob: BTreeMap<ObjectId, Vec<(u32, Checksummed)>>,
}

impl NeededExtents {
    /// None so far, with the keys of this recovery point.
    pub fn new(root: &RecoveryPoint) -> NeededExtents {
        NeededExtents { keys: root.blob_keys.keys().collect(), by_blob: BTreeMap::new() }
    }

    /// Adds an extent whose entry is `at` this place.
    pub fn add(&mut self, extent: Checksummed, at: BlobRef) {
        self.by_blob.entry(at.object).or_default().push((at.offset, extent));
    }

    /// Reads those of one blob, and returns the ones that a mover would reject.
    async fn corrupt_in(&self, bucket: &Bucket, object: ObjectId) -> Result<BTreeSet<ExtentId>, ObjectError> {
        let mut entries = self.by_blob.get(&object).cloned().unwrap_or_default();
        entries.sort_by_key(|(offset, _)| *offset);
        let mut corrupt = BTreeSet::new();
        for entries in entries.chunk_by(|one, next| one.0 / WINDOW == next.0 / WINDOW) {
            let start = u64::from(entries[0].0);
            let end =
                entries.iter().map(|(offset, extent)| blob::entry(extent, *offset).end).fold(start, u64::max);
            let bytes = Bytes::from(bucket.store.get(&bucket.name(object), Some(start..end)).await?);
            for &(offset, extent) in entries {
                let range = blob::entry(&extent, offset);
                let stored = bytes
                    .get((range.start - start) as usize..(range.end - start) as usize)
                    .and_then(|entry| {
                        blob::verified(
                            &extent,
                            BlobRef { object, offset },
                            &bytes.slice_ref(entry),
                            &self.keys,
                        )
                    });
                if stored.is_none() {
                    corrupt.insert(extent.id);
                }
            }
        }
        Ok(corrupt)
    }
}

enum Finding {
    /// With the needed extents that are corrupt.
    Present(BTreeSet<ExtentId>),
    Missing,
    Unreadable(String),
    Outage(String),
}

impl BlobCheck {
    /// Looks for `blobs`, each with its size, and verifies the `needed` extents in them. `progress` gets the number of those that are done.
    pub async fn run(
        bucket: &Bucket,
        blobs: &[(ObjectId, u32)],
        needed: Option<&NeededExtents>,
        clock: &dyn Clock,
        progress: &mut dyn FnMut(usize),
    ) -> BlobCheck {
        let mut check = BlobCheck { unchecked: blobs.len(), ..BlobCheck::default() };
        let looks = stream::iter(blobs)
            .map(|&(id, size)| async move { (id, examine(bucket, id, size, needed, clock).await) });
        let mut findings =
            pin!(looks.buffer_unordered(if needed.is_some() { READ_AT_ONCE } else { AT_ONCE }));
        while let Some((id, finding)) = findings.next().await {
            match finding {
                Finding::Present(corrupt) if corrupt.is_empty() => {}
                Finding::Present(corrupt) => _ = check.corrupt.insert(id, corrupt),
                Finding::Missing => _ = check.missing.insert(id),
                Finding::Unreadable(why) => _ = check.unreadable.insert(id, why),
                Finding::Outage(why) => return BlobCheck { stopped: Some(why), ..check },
            }
            check.unchecked -= 1;
            progress(blobs.len() - check.unchecked);
            if check.unreadable.len() >= UNREADABLE_MAX && check.unchecked > 0 {
                return BlobCheck { stopped: Some("too many blobs cannot be read".into()), ..check };
            }
        }
        check
    }
}

async fn examine(
    bucket: &Bucket,
    id: ObjectId,
    size: u32,
    needed: Option<&NeededExtents>,
    clock: &dyn Clock,
) -> Finding {
    let (mut failures, mut pauses) = (0, 0);
    loop {
        let why = match look(bucket, id, size, needed).await {
            Ok(finding) => return finding,
            Err(error) => error.to_string(),
        };
        if is_available(bucket).await {
            failures += 1;
            if failures == FAILURES_MAX {
                return Finding::Unreadable(why);
            }
        } else if pauses == PAUSES_MAX {
            return Finding::Outage(why);
        } else {
            (failures, pauses) = (0, pauses + 1);
            clock.sleep(PAUSE).await;
        }
    }
}

/// Fails only if another attempt may succeed.
async fn look(
    bucket: &Bucket,
    id: ObjectId,
    size: u32,
    needed: Option<&NeededExtents>,
) -> Result<Finding, ObjectError> {
    let found = match (bucket.has_blob(id, size).await?, needed) {
        (true, None) => Ok(Finding::Present(BTreeSet::new())),
        (true, Some(needed)) => needed.corrupt_in(bucket, id).await.map(Finding::Present),
        // An archived blob yields no byte at all, unlike one that is cut short.
        (false, _) => bucket.store.get(&bucket.name(id), Some(0..1)).await.map(|_| Finding::Missing),
    };
    match found {
        Err(ObjectError::NotFound) => Ok(Finding::Missing),
        Err(ObjectError::Unreadable(why)) => Ok(Finding::Unreadable(why)),
        found => found,
    }
}

async fn is_available(bucket: &Bucket) -> bool {
    for name in WITNESSES {
        if !matches!(bucket.store.get(name, Some(0..1)).await, Err(ObjectError::Unavailable(_))) {
            return true;
        }
    }
    false
}
