//! Metrics of the bucket.

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use status::bucket::{BucketReport, BucketState};

/// A metric's name, its help text and its value.
type Figure = (&'static str, &'static str, fn(&BucketReport) -> Option<u64>);

const GAUGES: [Figure; 11] = [
    (
        "bucket_current",
        "1 if the recovery point is within its objective, and lacks no volume or object",
        |bucket| Some(u64::from(bucket.state == BucketState::Current)),
    ),
    (
        "bucket_recovery_point_age_seconds",
        "A rebuild would lose the changes of this time; absent before the leader's first recovery point",
        |bucket| bucket.recovery_point_age_seconds,
    ),
    ("bucket_backlog_bytes", "File data that waits for its upload", |bucket| Some(bucket.backlog_bytes)),
    ("bucket_blobs", "Blobs with file data", |bucket| Some(bucket.blobs)),
    ("bucket_blob_bytes", "Size of the blobs with file data", |bucket| Some(bucket.blob_bytes)),
    ("bucket_damaged_blobs", "Blobs that are missing or damaged", |bucket| Some(bucket.damaged_blobs)),
    (
        "bucket_damaged_metadata",
        "Roots and objects with metadata that are lost and not yet replaced",
        |bucket| Some(bucket.damaged_metadata),
    ),
    (
        "bucket_verified_age_seconds",
        "Every object was looked for within this time; absent until the leader has done so",
        |bucket| bucket.verified_age_seconds,
    ),
    ("bucket_undeletable_objects", "Unused objects whose deletion the store denies", |bucket| {
        Some(bucket.undeletable_objects)
    }),
    ("bucket_full", "1 if the store refuses uploads for lack of space", |bucket| Some(bucket.is_full.into())),
    ("bucket_harmful_rules", "Lifecycle rules that delete or archive its objects", |bucket| {
        Some(bucket.harmful_rules.len() as u64)
    }),
];

const COUNTERS: [Figure; 5] = [
    ("bucket_uploaded_bytes", "File data that was uploaded", |bucket| Some(bucket.uploaded_bytes)),
    ("bucket_fetched_reads", "Reads by applications that needed a GET", |bucket| Some(bucket.fetched_reads)),
    ("bucket_cached_reads", "Reads by applications that the cache of the bucket served", |bucket| {
        Some(bucket.cached_reads)
    }),
    (
        "bucket_lost_objects",
        "Objects that were found missing or damaged, including replaced ones",
        |bucket| Some(bucket.lost_objects),
    ),
    ("bucket_failures", "Failed uploads, recovery points, verifications and garbage collections", |bucket| {
        Some(bucket.failures)
    }),
];

/// Registers those that have a value.
pub(super) fn register(registry: &mut Registry, bucket: &BucketReport) {
    for (name, help, value) in GAUGES {
        value(bucket).inspect(|value| registry.register(name, help, ConstGauge::new(*value as i64)));
    }
    for (name, help, value) in COUNTERS {
        value(bucket).inspect(|value| registry.register(name, help, ConstCounter::new(*value)));
    }
}
