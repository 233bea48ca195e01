//! Looks for many blobs, for a rebuild. No failure ends the check with an error: it only decides what is known about a blob.
//!
//! A blob counts as unreadable if it keeps failing while the store answers for other objects. If the store answers for none, the
//! check waits for it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use clock::Clock;
use futures_util::{StreamExt, stream};
use object::ObjectError;
use types::ObjectId;

use crate::objects::Bucket;

/// Blobs that are looked for at a time.
const AT_ONCE: usize = 64;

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
    /// The blobs that the store does not return, each with the reason. They may be readable later.
    pub unreadable: BTreeMap<ObjectId, String>,
    /// The number of blobs about which nothing is known.
    pub unchecked: usize,
    /// Why the check has stopped before its end.
    pub stopped: Option<String>,
}

enum Finding {
    Present,
    Missing,
    Unreadable(String),
    Outage(String),
}

impl BlobCheck {
    /// Looks for `blobs`, each with its size. `progress` gets the number of those that are done.
    pub async fn run(
        bucket: &Bucket,
        blobs: &[(ObjectId, u32)],
        clock: &dyn Clock,
        progress: &mut dyn FnMut(usize),
    ) -> BlobCheck {
        let mut check = BlobCheck { unchecked: blobs.len(), ..BlobCheck::default() };
        let looks = stream::iter(blobs)
            .map(|&(id, size)| async move { (id, examine(bucket, id, size, clock).await) });
        let mut findings = pin!(looks.buffer_unordered(AT_ONCE));
        while let Some((id, finding)) = findings.next().await {
            match finding {
                Finding::Present => {}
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

async fn examine(bucket: &Bucket, id: ObjectId, size: u32, clock: &dyn Clock) -> Finding {
    let (mut failures, mut pauses) = (0, 0);
    loop {
        let why = match look(bucket, id, size).await {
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
async fn look(bucket: &Bucket, id: ObjectId, size: u32) -> Result<Finding, ObjectError> {
    if bucket.has_blob(id, size).await? {
        return Ok(Finding::Present);
    }
    // An archived blob yields no byte at all, unlike one that is cut short.
    match bucket.store.get(&bucket.name(id), Some(0..1)).await {
        Ok(_) | Err(ObjectError::NotFound) => Ok(Finding::Missing),
        Err(ObjectError::Unreadable(why)) => Ok(Finding::Unreadable(why)),
        Err(error) => Err(error),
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
