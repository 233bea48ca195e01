//! Finds out whether the store checks uploads, keeps versions, and has lifecycle rules for the prefix.

use aws_sdk_s3::error::ProvideErrorMetadata;
use aws_sdk_s3::types::{BucketVersioningStatus, ExpirationStatus, LifecycleRule};
use object::{Behavior, Lifecycle, ObjectError};

use crate::Inner;
use crate::errors::{Action, Cause, printable};
use crate::listing::ARCHIVES;
use crate::retry::Repeat;
use crate::upload::{PROBE, md5};

impl Inner {
    pub(crate) async fn behavior(&self, scratch: &str) -> Result<Behavior, ObjectError> {
        let checks_uploads = match self.refuses_wrong_checksum(scratch).await {
            Err(failure) if failure.cause != Cause::Lasting => return Err(failure.error),
            probed => probed.ok(),
        };
        // The credentials need no permission to read the bucket's settings, and many stores lack these requests.
        let versioning = || async {
            let request = self.client.get_bucket_versioning().bucket(self.bucket());
            self.answer(Action::Get, request.send()).await
        };
        let (versioning, lifecycle) =
            tokio::join!(self.retrying(Repeat::Always, versioning), self.lifecycle());
        let is_versioned = match versioning {
            Ok(answer) => Some(answer.status == Some(BucketVersioningStatus::Enabled)),
            Err(_) => {
                let written =
                    self.retrying(Repeat::Always, || self.send(scratch, &PROBE, md5(&PROBE), None)).await;
                let version = written.map_err(|failure| failure.error)?.version_id;
                version.is_some_and(|version| version != "null").then_some(true)
            }
        };
        Ok(Behavior { checks_uploads, is_versioned, lifecycle: lifecycle.unwrap_or_default() })
    }

    /// `None` if the store does not tell. It fails only during an outage.
    pub(crate) async fn lifecycle(&self) -> Result<Option<Lifecycle>, ObjectError> {
        let attempt = || async {
            let request = self.client.get_bucket_lifecycle_configuration().bucket(self.bucket());
            let rules = async {
                match request.send().await {
                    Err(error) if error.code() == Some("NoSuchLifecycleConfiguration") => Ok(Vec::new()),
                    answer => answer.map(|answer| answer.rules.unwrap_or_default()),
                }
            };
            self.answer(Action::Get, rules).await
        };
        let rules = match self.retrying(Repeat::Always, attempt).await {
            Ok(rules) => rules,
            Err(failure) if failure.cause == Cause::Lasting => return Ok(None),
            Err(failure) => return Err(failure.error),
        };
        // GCS has a format of its own, in which the SDK finds rules without a status or an action.
        let has_status = |rule: &LifecycleRule| {
            matches!(rule.status, ExpirationStatus::Enabled | ExpirationStatus::Disabled)
        };
        Ok(rules.iter().all(has_status).then(|| lifecycle(&rules, &self.key(""))))
    }
}

/// The storage classes whose objects can be read at once. A tier of Ceph or MinIO can have any other name.
const READABLE: [&str; 6] =
    ["STANDARD", "REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR"];

/// What the rules do to the objects whose keys begin with `ours`. Those have no tags.
fn lifecycle(rules: &[LifecycleRule], ours: &str) -> Lifecycle {
    let mut found = Lifecycle::default();
    for rule in rules.iter().filter(|rule| rule.status == ExpirationStatus::Enabled) {
        let filter = rule.filter.as_ref();
        let and = filter.and_then(|filter| filter.and.as_ref());
        #[expect(deprecated, reason = "stores still return rules in the older form")]
        let older_prefix = rule.prefix.as_deref();
        let prefix = filter.and_then(|filter| filter.prefix.as_deref());
        let prefix = and.and_then(|and| and.prefix.as_deref()).or(prefix).or(older_prefix).unwrap_or("");
        let needs_tag = filter.is_some_and(|filter| filter.tag.is_some())
            || and.is_some_and(|and| !and.tags().is_empty());
        if needs_tag || !(ours.starts_with(prefix) || prefix.starts_with(ours)) {
            continue;
        }
        // A rule that keeps the newest versions of each name keeps every deleted blob, which has only one.
        let expires_all = rule.noncurrent_version_expiration.as_ref().is_some_and(|expiration| {
            expiration.noncurrent_days.is_some() && expiration.newer_noncurrent_versions.unwrap_or(0) == 0
        });
        found.expires_noncurrent |= expires_all && ours.starts_with(prefix);
        let deletes = rule.expiration.as_ref().is_some_and(|at| at.date.is_some() || at.days > Some(0));
        let mut archives = false;
        for class in rule.transitions().iter().filter_map(|transition| transition.storage_class.as_ref()) {
            let class = printable(class.as_str());
            if ARCHIVES.contains(&class.as_str()) {
                archives = true;
            } else if !READABLE.contains(&class.as_str()) && !found.unknown_classes.contains(&class) {
                found.unknown_classes.push(class);
            }
        }
        if deletes || archives {
            found.harmful_rules.push(printable(rule.id.as_deref().unwrap_or("without a name")));
        }
    }
    found
}
