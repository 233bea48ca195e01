//! Tests a target before it is used. The marker is written last, so a target that is refused stays unclaimed.

use std::sync::Arc;
use std::time::Duration;

use backup_format::{Repository, SeriesId};
use codec::RecoveryKey;
use object::{BackupStore, Behavior, DefaultRetention, Depth, ObjectError, Version};
use types::Nanos;

use super::after;
use super::sweep::is_allowed;
use crate::{Error, ErrorKind};

const PROBES: &str = "probe/";
const CONTENT: &[u8] = b"written by Holdfast to test this backup target";

/// The object that claims a prefix for a cluster's cold data and recovery points.
const TIER_OWNER: &str = "owner";

/// For how long a probe is locked, unless the bucket demands more.
const PROBE_LOCK: Duration = Duration::from_secs(120);

/// After this time no test uses a probe anymore.
const PROBE_LIFE: Duration = Duration::from_secs(3600);

/// A target that can be used.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Probed {
    /// Whether the prefix was already in use for backups with this key.
    pub existed: bool,
    /// Whether it serves only restores, on request or because the credentials allow no upload.
    pub is_read_only: bool,
    /// The risks that do not prevent its use, in a sentence each.
    pub warnings: Vec<String>,
    /// Why the backups that it has will be lost. A prefix without any is refused instead.
    pub danger: Option<String>,
}

fn refused(why: impl ToString) -> Error {
    Error::new(ErrorKind::Refused, why)
}

/// Tests a target with this value of `--lock`, and claims its prefix if that is empty. With `is_read_only` it writes nothing.
pub async fn probe(
    store: Arc<dyn BackupStore>,
    key: RecoveryKey,
    lock: Option<Duration>,
    is_read_only: bool,
    now: Nanos,
) -> Result<Probed, Error> {
    let existed = match Repository::open(Arc::clone(&store), key.clone()).await {
        Ok(_) => true,
        Err(backup_format::Error::NoBackups { .. }) if !is_read_only => false,
        Err(backup_format::Error::ForeignPrefix { location, .. }) if is_tier(store.as_ref()).await => {
            return Err(refused(format!(
                "{location} has the cold data and recovery points of a cluster; backups need a prefix of their own"
            )));
        }
        Err(error) => return Err(refused_unless_transient(error.into())),
    };
    if !existed && key.has_stray_text() {
        return Err(refused(
            "the backup key has a comment, quotes or invisible characters such as indentation, which would become \
             part of the key; save the key alone as UTF-8",
        ));
    }
    let mut probed = Probed { existed, is_read_only, ..Probed::default() };
    if is_read_only {
        return Ok(probed);
    }
    let name = format!("{PROBES}{}", SeriesId::random());
    match store.put(&name, CONTENT.to_vec()).await {
        Err(ObjectError::Denied(why)) if existed => {
            probed.is_read_only = true;
            probed.warnings.push(format!("the target can only restore, because uploads are denied: {why}"));
            return Ok(probed);
        }
        // Its backups must stay available for restoring and deleting.
        Err(ObjectError::Full(why)) if existed => {
            probed.warnings.push(format!("the target could not be tested, and takes no backup now: {why}"));
            return Ok(probed);
        }
        written => written?,
    }
    let tested = test(store.as_ref(), &name, lock, &mut probed).await;
    let removed = store.purge(&name).await;
    tested?;
    match removed {
        Err(ObjectError::Denied(why)) => {
            probed
                .warnings
                .push(format!("expired backups may keep taking space, because deletions are denied: {why}"));
        }
        removed => removed?,
    }
    remove_leftovers(store.as_ref(), now).await?;
    Repository::create(store, key, lock.map(|lock| after(now, lock.saturating_mul(2)))).await?;
    Ok(probed)
}

/// A prefix without backups, or with a damaged marker, needs an administrator just as a foreign one does.
fn refused_unless_transient(error: Error) -> Error {
    if error.kind == ErrorKind::Unavailable { error } else { refused(error) }
}

async fn is_tier(store: &dyn BackupStore) -> bool {
    store.get(TIER_OWNER, Some(0..1)).await.is_ok()
}

/// Tests the store with the object `name`, which has [`CONTENT`].
async fn test(
    store: &dyn BackupStore,
    name: &str,
    lock: Option<Duration>,
    probed: &mut Probed,
) -> Result<(), Error> {
    let version = listed(store, name).await?;
    let wrong =
        || refused("the store does not return an object as it was written; remove any cache in front of it");
    for (read, expected) in
        [(store.get(name, None).await, CONTENT), (store.read(&version, Some(8..10)).await, &CONTENT[8..10])]
    {
        match read {
            Ok(bytes) if bytes == expected => {}
            Err(error @ ObjectError::Unavailable(_)) => return Err(error.into()),
            _ => return Err(wrong()),
        }
    }
    let behavior = store.behavior(name).await?;
    probed.danger = danger(&behavior);
    probed.warnings.extend(behavior.lifecycle.as_ref().and_then(object::Lifecycle::doubt));
    if let Some(why) = probed.danger.as_ref().filter(|_| !probed.existed) {
        return Err(refused(why));
    }
    probed.warnings.extend(judge(&behavior, version.id.is_some()));
    if let Some(lock) = lock {
        // The store compares a lock with its own clock.
        let ends = [PROBE_LOCK, lock.saturating_mul(2)].map(|span| after(version.uploaded, span));
        test_lock(store, &format!("{name}.locked"), ends).await?;
        probed.warnings.extend(
            store.default_retention().await?.into_iter().flat_map(|default| judge_default(default, lock)),
        );
    }
    Ok(())
}

/// The first version of an object that was just written.
async fn listed(store: &dyn BackupStore, name: &str) -> Result<Version, Error> {
    let found = store.list(name, Depth::All).await?.versions.into_iter().find(|version| version.name == name);
    found.ok_or_else(|| {
        refused("the store's listing omits a new object, so backups could not be found; use another store")
    })
}

/// Why a store would lose backups.
fn danger(behavior: &Behavior) -> Option<String> {
    let rules = behavior.lifecycle.as_ref().filter(|rules| !rules.harmful_rules.is_empty())?;
    Some(format!(
        "backups would be lost, because lifecycle rules delete or archive objects under the prefix, and even the newest \
         backup needs old objects; remove these rules: {}",
        rules.harmful_rules.join(", ")
    ))
}

/// The warnings about a bucket's default retention beside this value of `--lock`.
fn judge_default(
    DefaultRetention { period, is_governance }: DefaultRetention,
    lock: Duration,
) -> Vec<String> {
    let shortened = format!(
        "the target's lock replaces the bucket's default retention of {} days, which is longer",
        period.as_secs() / 86_400
    );
    let governance = "objects from before the target had a lock stay in governance mode, which an administrator can override, \
                      unless the credentials have s3:BypassGovernanceRetention";
    (period > lock.saturating_mul(2))
        .then_some(shortened)
        .into_iter()
        .chain(is_governance.then(|| governance.to_owned()))
        .collect()
}

/// The warnings about a store's behavior.
fn judge(behavior: &Behavior, lists_versions: bool) -> Vec<String> {
    let warnings = [
        (
            behavior.checks_uploads != Some(true),
            "the store does not refuse an upload with a wrong checksum, so each upload is read back unless its ETag is its MD5",
        ),
        (
            behavior.lifecycle.is_none(),
            "the lifecycle rules cannot be read (s3:GetLifecycleConfiguration); none may delete or archive current objects",
        ),
        (
            !lists_versions && behavior.is_versioned != Some(false),
            "versions cannot be listed (s3:ListBucketVersions); if the bucket is versioned, expiry frees no space, \
             and overwritten backups cannot be read",
        ),
    ];
    warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned()).collect()
}

/// Locks a new object, and tries everything that renewal and an attacker would do. Some stores accept a lock and ignore it.
///
/// The lock ends at `soon`. If a policy of the bucket denies so short a lock, it ends at `real`, as those of backups would.
async fn test_lock(store: &dyn BackupStore, name: &str, [soon, real]: [Nanos; 2]) -> Result<(), Error> {
    if store.has_object_lock().await? == Some(false) {
        return Err(refused("the bucket has no Object Lock; enable it, or use the target without a lock"));
    }
    let until = match store.put_locked(name, CONTENT.to_vec(), Some(soon)).await {
        Err(ObjectError::Denied(_)) => match store.put_locked(name, CONTENT.to_vec(), Some(real)).await {
            Err(ObjectError::Denied(why)) => {
                return Err(refused(format!(
                    "{why}; a policy of the bucket may also limit the duration of locks"
                )));
            }
            written => written.map(|()| real)?,
        },
        written => written.map(|()| soon)?,
    };
    let Some(id) = listed(store, name).await?.id else {
        return Err(refused(
            "a lock needs version listings; grant s3:ListBucketVersions, or use another store",
        ));
    };
    let later = after(until, Duration::from_secs(1));
    store.extend_lock(name, &id, later).await?;
    if store.locked_until(name, &id).await? != Some(later)
        || is_allowed(store.delete_version(name, &id).await)?
    {
        return Err(refused(
            "the store accepts a lock but does not enforce it; use another store, or no lock",
        ));
    }
    Ok(())
}

/// Removes the probes that a lock or an interruption has left, and those with which the store tests its own uploads.
pub(super) async fn remove_leftovers(store: &dyn BackupStore, now: Nanos) -> Result<(), Error> {
    for (prefix, life) in [(PROBES, PROBE_LIFE), ("check/", Duration::ZERO)] {
        for version in store.list(prefix, Depth::All).await?.versions {
            if version.size <= CONTENT.len() as u64
                && (life.is_zero() || after(version.uploaded, life) <= now)
            {
                is_allowed(store.remove(&version).await)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use object::{Behavior, Lifecycle};

    use super::judge;

    #[test]
    fn each_weakness_of_a_store_has_its_warning() {
        let good = Behavior {
            checks_uploads: Some(true),
            is_versioned: Some(true),
            lifecycle: Some(Lifecycle::default()),
        };
        assert_eq!(judge(&good, true), [""; 0]);
        assert_eq!(judge(&Behavior { is_versioned: Some(false), ..good.clone() }, false), [""; 0]);
        for (behavior, lists_versions, expected) in [
            (Behavior { checks_uploads: Some(false), ..good.clone() }, true, "read back"),
            (Behavior { lifecycle: None, ..good.clone() }, true, "lifecycle"),
            (good.clone(), false, "frees no space"),
        ] {
            let warnings = judge(&behavior, lists_versions);
            assert!(matches!(&warnings[..], [warning] if warning.contains(expected)), "{warnings:?}");
        }
    }
}
