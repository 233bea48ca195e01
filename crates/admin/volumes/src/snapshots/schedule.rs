//! Scheduled snapshots. Each is named by its time slot, so taking it twice is harmless. They are kept by count, so a stopped
//! schedule or a wrong clock deletes nothing by itself.

use meta_client::MetaService;
use namespace::SnapshotId;
use types::{Period, calendar};

use super::catalog::Entry;
use super::held::Measurements;
use super::{AUTOMATIC, Done, taking};

/// Existing snapshots are found by this prefix, so its minutes stay `m`.
fn prefix(interval: Period) -> String {
    format!("{AUTOMATIC}{}-", interval.to_string().replace("min", "m"))
}

/// The name for the slot that contains `now`, in seconds since 1970.
fn name(interval: Period, now: u64) -> String {
    let [year, month, day, hour, minute, _] = calendar(now - now % u64::from(interval.0.max(1)));
    format!("{}{year}{month:02}{day:02}-{hour:02}{minute:02}", prefix(interval))
}

/// The snapshots to take now.
fn due(entry: &Entry, now: u64) -> Vec<String> {
    let names = entry.schedule().0.into_iter().map(|(interval, _)| name(interval, now));
    names.filter(|name| !entry.volume.is_deleted() && entry.snapshot_named(name).is_err()).collect()
}

/// The numbers of the snapshots beyond their count. When a volume is gone for good, so are its automatic snapshots.
fn expired(entry: &Entry) -> Vec<u64> {
    let beyond = |prefix: String, count: u32| {
        let named =
            entry.snapshots().rev().filter(move |snapshot| snapshot.name.starts_with(prefix.as_bytes()));
        named.skip(count as usize).map(|snapshot| snapshot.number)
    };
    if entry.volume.is_deleted() && entry.catalog.trashed.is_none() {
        return beyond(AUTOMATIC.to_owned(), 0).collect();
    }
    entry.schedule().0.into_iter().flat_map(|(interval, count)| beyond(prefix(interval), count)).collect()
}

pub(super) fn has_work(entry: &Entry, now: u64) -> bool {
    !due(entry, now).is_empty() || !expired(entry).is_empty()
}

/// Takes the snapshots that are due, and deletes those that have expired.
pub(super) async fn run(
    service: &dyn MetaService,
    measurements: &Measurements,
    mut entry: Entry,
    now: u64,
) -> Done<()> {
    let (volume, mut taken) = (entry.volume.id, Ok(()));
    for name in due(&entry, now) {
        taken =
            taken.and(taking::take(service, &name, std::slice::from_ref(&entry), Some(measurements)).await);
    }
    entry = Entry::by_id(service, volume).await?;
    for number in expired(&entry) {
        taking::delete(service, SnapshotId { volume, number }).await?;
    }
    taken
}

#[cfg(test)]
mod tests {
    #[test]
    fn snapshots_of_an_interval_in_minutes_keep_their_names() {
        assert_eq!(super::name(types::Period(900), 1_000), "auto-15m-19700101-0015");
    }
}
