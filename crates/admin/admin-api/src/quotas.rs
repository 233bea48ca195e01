//! The route `/api/v1/quotas`. It sends the requests of `holdfast quota`, and turns their errnos into errors.

use serde::Deserialize;
use status::admin::{AdminAnswer, AdminRequest};
use status::api::Lookup;
use status::quota::{Owner, OwnerLimits, Page, QuotaRequest, What};
use status::volume::VolumeRequest;

use crate::api::{Api, Caller, authorize};
use crate::message::{Call, HttpError, parse};
use crate::rights::Need;
use crate::routes::{LOOKUP, QUOTA};

/// The inode number of a volume's root directory.
const ROOT: u64 = 1;

/// The body of a POST. A limit that is `None` stays as it is, and `u64::MAX` lifts it.
#[derive(Deserialize)]
pub(crate) struct QuotaChange {
    volume: String,
    /// The directory, from the volume's root. A change names either this or `owner`.
    path: Option<String>,
    owner: Option<Owner>,
    #[serde(default)]
    remove: bool,
    bytes: Option<u64>,
    inodes: Option<u64>,
    soft_bytes: Option<u64>,
    soft_inodes: Option<u64>,
    grace_seconds: Option<u64>,
}

impl Api {
    /// Sends a quota request, and returns the quotas of the volume after it.
    pub(crate) async fn quota(&self, caller: &Caller, volume: String, what: What) -> Result<Page, HttpError> {
        let page: Page =
            parse(self.plain(caller, Call::post(QUOTA, &QuotaRequest { volume, what })).await?).await?;
        match &page.refused {
            Some(errno) => Err(explain(errno)),
            None => Ok(page),
        }
    }

    /// Sets or removes a quota. It does not wait until the existing files have been counted.
    pub(crate) async fn change_quota(&self, caller: &Caller, change: QuotaChange) -> Result<Page, HttpError> {
        authorize(caller, Need::Change)?;
        let QuotaChange { bytes, inodes, soft_bytes, soft_inodes, grace_seconds, remove, .. } = change;
        let limits = OwnerLimits { bytes, soft_bytes, inodes, soft_inodes, grace_seconds };
        if remove != (limits == OwnerLimits::default()) {
            return Err(HttpError::malformed("give either at least one limit, or remove"));
        }
        let volume = self.volume(&change.volume).await?;
        let what = match (change.path, change.owner) {
            (None, Some(owner)) if remove => What::RemoveOwner { owner },
            (None, Some(owner)) => What::SetOwner { owner, limits },
            (Some(_), None) if soft_bytes.or(soft_inodes).or(grace_seconds).is_some() => {
                return Err(HttpError::malformed("only users and groups have soft limits"));
            }
            (Some(path), None) => {
                let lookup = Call::post(LOOKUP, &Lookup { volume: volume.clone(), path });
                let dir: u64 = parse(self.plain(caller, lookup).await?).await?;
                if let Some(bytes) = bytes.filter(|bytes| dir == ROOT && *bytes != u64::MAX) {
                    self.check_size(caller, &volume, bytes).await?;
                }
                if remove { What::Remove { dir } } else { What::Set { dir, bytes, inodes } }
            }
            _ => return Err(HttpError::malformed("give either a path or an owner")),
        };
        self.quota(caller, volume, what).await
    }

    /// Refuses a limit above the volume's size. The server would grow the volume, and its claim would not follow.
    async fn check_size(&self, caller: &Caller, volume: &str, bytes: u64) -> Result<(), HttpError> {
        let find = AdminRequest::Volume(VolumeRequest::Find { name: volume.to_owned() });
        match self.admin(caller, find).await? {
            AdminAnswer::Volumes { volumes } if volumes.iter().any(|one| one.size_bytes < bytes) => {
                Err(HttpError::refused("the limit exceeds the size of the volume; resize the volume first"))
            }
            _ => Ok(()),
        }
    }
}

fn explain(errno: &str) -> HttpError {
    let why = match errno {
        "EBUSY" => {
            return HttpError::unavailable(
                "another quota is being counted; try again when that has finished",
            );
        }
        "ENODATA" => "there is no such quota",
        "ESTALE" | "ENOENT" => "the directory was removed",
        "EINVAL" => "a soft limit would exceed its hard limit; change both",
        "EPERM" => "a block volume has no quotas; its size is its only limit",
        "EROFS" => "the volume is read-only",
        "EOPNOTSUPP" => "part of the cluster runs release 0.1; finish the upgrade first",
        other => other,
    };
    HttpError::refused(format!("cannot change the quota: {why}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use serde_json::{Value, json};
    use status::api::Access;
    use status::finding::{Finding, Listing};
    use status::overview::{Overview, Platform};

    use crate::{Api, Backend, Call, Caller, HttpError, Installation, Reply, routes};

    /// A volume of 1,000 bytes. Only the directory with inode 7 has a quota.
    #[derive(Default)]
    struct Volume(Mutex<Vec<Value>>);

    #[async_trait::async_trait]
    impl Backend for Volume {
        fn installation(&self) -> Installation {
            Installation { platform: Platform::Cluster, command: String::new(), flags: String::new() }
        }

        async fn send(&self, call: Call) -> Result<Reply, HttpError> {
            let request: Value = call.document()?;
            Ok(crate::json(&match call.path.as_str() {
                routes::LOOKUP => json!(if request["path"] == "/" { 1 } else { 7 }),
                routes::QUOTA => {
                    let refused = (request["order"] == "remove" && request["dir"] != 7).then_some("ENODATA");
                    self.0.lock().push(request);
                    json!({"refused": refused, "counting": false, "inodes": 1, "quotas": []})
                }
                _ => json!({"type": "volumes", "volumes": [{"name": "a", "id": 1, "size_bytes": 1000,
                    "limit_bytes": 1000, "used_bytes": 0, "inodes": 1, "redundancy": "", "consistency": "",
                    "mounted_on": [], "read_only": false, "snapshots": 0, "held_bytes": 0, "flattening": false,
                    "rolling_back": false, "snapshot_schedule": "", "trash_retention_seconds": 0}]}),
            }))
        }

        async fn findings(&self, _: &Overview, _: Listing) -> Vec<Finding> {
            Vec::new()
        }
    }

    #[tokio::test]
    async fn only_a_valid_change_by_an_admin_reaches_the_volume() {
        let volume = std::sync::Arc::new(Volume::default());
        let (api, user) = (Api::new(volume.clone()), json!({"kind": "user", "id": 5}));
        let (admin, none) = (Access::Admin, u64::MAX.to_string());
        for (access, mut body, status, order) in [
            (admin, json!({"path": "/d", "bytes": 2000}), 200, Some("set")),
            (admin, json!({"path": "/", "bytes": 1000}), 200, Some("set")),
            (admin, json!({"path": "/", "bytes_exact": none}), 200, Some("set")),
            (admin, json!({"path": "/d", "remove": true}), 200, Some("remove")),
            (admin, json!({"owner": user, "soft_bytes": 1}), 200, Some("set-owner")),
            (admin, json!({"owner": user, "remove": true}), 200, Some("remove-owner")),
            (admin, json!({"path": "/", "remove": true}), 409, Some("remove")),
            (admin, json!({"path": "/", "bytes": 1001}), 409, None),
            (admin, json!({"path": "/d"}), 400, None),
            (admin, json!({"path": "/d", "remove": true, "bytes": 1}), 400, None),
            (admin, json!({"path": "/d", "soft_bytes": 1}), 400, None),
            (admin, json!({"path": "/d", "owner": user, "bytes": 1}), 400, None),
            (Access::Viewer, json!({"owner": user, "bytes": 1}), 403, None),
        ] {
            body["volume"] = json!("a");
            let caller = Caller { name: "a".into(), user: None, credential: None, access };
            let reply = Arc::clone(&api).answer(caller, Call::post("/api/v1/quotas", &body)).await;
            let sent = volume.0.lock().pop();
            let sent = sent.as_ref().and_then(|request| request["order"].as_str());
            assert_eq!((reply.status().as_u16(), sent), (status, order), "{body}");
        }
    }
}
