//! `holdfast bucket check`: tries each assumption that Holdfast makes about a store.

use object::{Behavior, ObjectError, ObjectStore};
use uuid::Uuid;

use crate::objects;

const FIRST: &[u8] = b"written by holdfast bucket check";
const SECOND: &[u8] = b"replaced by holdfast bucket check";

/// A bucket whose requests work.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checked {
    /// The cluster that owns the prefix.
    pub owner: Option<Uuid>,
    /// What was tried, with its result.
    pub findings: Vec<Finding>,
}

/// The result for one assumption.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// It holds.
    Holds(&'static str),
    /// The store did not say. The text says what to look up.
    Unknown(&'static str),
    /// It does not hold. The text says what follows, and what to do.
    Warning(String),
    /// It does not hold, and data would be lost. The text says what to do.
    Danger(String),
}

/// Why the bucket cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CheckError {
    /// A request has failed.
    #[error("cannot {0}: {1}")]
    Request(&'static str, ObjectError),
    /// The store has given a wrong answer, which would endanger data.
    #[error("{0}; do not use this store, or remove any cache in front of it")]
    WrongAnswer(&'static str),
}

fn failed(request: &'static str) -> impl Fn(ObjectError) -> CheckError {
    move |error| CheckError::Request(request, error)
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), CheckError> {
    if holds { Ok(()) } else { Err(CheckError::WrongAnswer(otherwise)) }
}

/// Writes, reads, replaces and deletes an object of its own.
#[border::boxed]
pub async fn check(store: &dyn ObjectStore) -> Result<Checked, CheckError> {
    let owner = objects::owner(store).await.map_err(failed("read an object"))?.map(|owner| owner.cluster);
    let name = format!("check/{}", Uuid::new_v4());
    is_missing(store, &name).await?;
    store.put(&name, FIRST.to_vec()).await.map_err(failed("write an object"))?;
    let tried = try_object(store, &name).await;
    let deleted = store.delete(&name).await;
    let mut findings = vec![Finding::Holds("a missing object is reported as missing")];
    findings.extend(tried?);
    deleted.map_err(failed("delete an object"))?;
    require(is_missing(store, &name).await?, "the store still returns an object that was deleted")?;
    store.delete(&name).await.map_err(failed("repeat the deletion of an object"))?;
    findings.push(Finding::Holds("a deleted object is gone"));
    Ok(Checked { owner, findings })
}

async fn is_missing(store: &dyn ObjectStore, name: &str) -> Result<bool, CheckError> {
    match store.get(name, None).await {
        Ok(_) => Ok(false),
        Err(ObjectError::NotFound) => Ok(true),
        Err(error) => Err(CheckError::Request("look for a missing object", error)),
    }
}

/// Tries the object `name`, which contains [`FIRST`].
async fn try_object(store: &dyn ObjectStore, name: &str) -> Result<Vec<Finding>, CheckError> {
    let whole = store.get(name, None).await.map_err(failed("read a new object"))?;
    require(whole == FIRST, "the store does not return an object as it was written")?;
    let part = store.get(name, Some(8..10)).await.map_err(failed("read a part of an object"))?;
    require(part == FIRST[8..10], "the store returns other bytes than the range that was asked for")?;
    let ranges = match store.get(name, Some(8..1_000)).await {
        Err(ObjectError::Unreadable(_)) => Finding::Holds("ranges are returned exactly"),
        _ => Finding::Warning(
            "the store does not report a range beyond the end of an object, so a truncated blob would look like an outage".into(),
        ),
    };
    store.replace(name, SECOND.to_vec()).await.map_err(failed("replace an object"))?;
    let replaced = store.get(name, None).await.map_err(failed("read a replaced object"))?;
    require(
        replaced == SECOND,
        "the store returns the old content of a replaced object, so a second writer would go unnoticed",
    )?;
    let behavior = store.behavior(name).await.map_err(failed("try a damaged upload"))?;
    let mut findings = vec![Finding::Holds("a new or replaced object can be read at once"), ranges];
    findings.extend(judge(&behavior));
    Ok(findings)
}

fn judge(Behavior { checks_uploads, is_versioned, lifecycle }: &Behavior) -> [Finding; 3] {
    let uploads = match checks_uploads {
        Some(true) => Finding::Holds("a damaged upload is refused"),
        _ => Finding::Warning(
            "the store does not report an upload with a wrong checksum; Holdfast reads each upload back unless its ETag is its MD5, \
             which doubles the traffic"
                .into(),
        ),
    };
    let versions = match (is_versioned, lifecycle) {
        (Some(false), _) => Finding::Holds("the bucket keeps no old versions"),
        (_, Some(rules)) if rules.expires_noncurrent => Finding::Holds("a lifecycle rule expires old versions"),
        (Some(true), Some(_)) => Finding::Warning(
            "the bucket is versioned, so deleted data stays and takes space; add a lifecycle rule that expires all noncurrent versions"
                .into(),
        ),
        (Some(true), None) => Finding::Warning(
            "the bucket is versioned, and its lifecycle rules cannot be read; without a rule that expires noncurrent versions, \
             deleted data stays and takes space"
                .into(),
        ),
        (None, _) => Finding::Unknown(
            "versioning cannot be read (s3:GetBucketVersioning); if it is on, a lifecycle rule must expire noncurrent versions",
        ),
    };
    let rules = match lifecycle.as_ref().map(|rules| &rules.harmful_rules[..]) {
        Some([]) => match lifecycle.as_ref().and_then(object::Lifecycle::doubt) {
            Some(doubt) => Finding::Warning(doubt),
            None => Finding::Holds("no lifecycle rule deletes or archives current objects"),
        },
        Some(names) => Finding::Danger(format!(
            "data will be lost, because lifecycle rules delete or archive objects under the prefix; remove them: {}",
            names.join(", ")
        )),
        None => Finding::Unknown(
            "the lifecycle rules cannot be read (s3:GetLifecycleConfiguration); none may delete or archive current objects",
        ),
    };
    [uploads, versions, rules]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::future::ready;
    use std::ops::Range;

    use object::{Behavior, Lifecycle, ObjectError, ObjectFuture, ObjectStore};
    use parking_lot::Mutex;

    use super::{Finding, check, judge};

    /// A store with one flaw.
    struct Store(&'static str, Mutex<BTreeMap<String, Vec<u8>>>);

    impl ObjectStore for Store {
        fn location(&self) -> String {
            String::new()
        }

        fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
            let shift = usize::from(self.0 == "shifts ranges");
            Box::pin(ready(match (self.1.lock().get(name), range) {
                (None, _) if self.0 == "denies missing" && name != "owner" => {
                    Err(ObjectError::Unavailable("403".into()))
                }
                (None, _) => Err(ObjectError::NotFound),
                (Some(bytes), None) => Ok(bytes.clone()),
                (Some(bytes), Some(range)) => {
                    let part = bytes.get(range.start as usize + shift..range.end as usize + shift);
                    part.map(<[u8]>::to_vec).ok_or(ObjectError::Unreadable("short".into()))
                }
            }))
        }

        fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
            let mut objects = self.1.lock();
            if self.0 != "is stale" || !objects.contains_key(name) {
                objects.insert(name.into(), bytes);
            }
            Box::pin(ready(Ok(())))
        }

        fn delete(&self, name: &str) -> ObjectFuture<()> {
            self.1.lock().retain(|other, _| other != name || self.0 == "keeps deleted");
            Box::pin(ready(Ok(())))
        }
    }

    #[tokio::test]
    async fn each_flaw_is_explained_and_the_object_is_deleted() {
        for (flaw, says) in [
            ("none", "works"),
            ("denies missing", "cannot look for a missing object"),
            ("shifts ranges", "other bytes than the range"),
            ("is stale", "old content"),
            ("keeps deleted", "still returns"),
        ] {
            let store = Store(flaw, Mutex::default());
            let said = check(&store).await.map_or_else(|error| error.to_string(), |_| "works".into());
            assert!(said.contains(says), "{flaw}: {said}");
            assert_eq!(store.1.lock().is_empty(), flaw != "keeps deleted");
        }
    }

    #[test]
    fn a_rule_with_an_unknown_storage_class_is_not_approved() {
        let lifecycle = Some(Lifecycle { unknown_classes: vec!["CLOUDTIER".into()], ..Lifecycle::default() });
        let [.., rules] =
            judge(&Behavior { checks_uploads: Some(true), is_versioned: Some(false), lifecycle });
        assert!(matches!(rules, Finding::Warning(text) if text.ends_with("CLOUDTIER")));
    }

    #[test]
    fn unchecked_uploads_and_kept_versions_give_warnings_and_harmful_rules_are_a_danger() {
        let rules = |expires_noncurrent, harmful: &[&str]| {
            Some(Lifecycle {
                expires_noncurrent,
                harmful_rules: harmful.iter().map(|&name| name.into()).collect(),
                unknown_classes: Vec::new(),
            })
        };
        for (checks, is_versioned, lifecycle, expected) in [
            (true, Some(false), rules(false, &[]), [false, false, false]),
            (false, None, None, [true, false, false]),
            (true, Some(true), rules(false, &[]), [false, true, false]),
            (true, Some(true), None, [false, true, false]),
            (true, Some(true), rules(true, &["tidy"]), [false, false, true]),
        ] {
            let behavior = Behavior { checks_uploads: Some(checks), is_versioned, lifecycle };
            let [uploads, versions, rules] = judge(&behavior);
            let warns = |found| matches!(found, Finding::Warning(_));
            assert_eq!(
                [warns(uploads), warns(versions), matches!(rules, Finding::Danger(_))],
                expected,
                "{behavior:?}"
            );
        }
    }
}
