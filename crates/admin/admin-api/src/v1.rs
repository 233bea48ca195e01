//! The routes under `/api/v1`.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use status::admin::{AdminAnswer, AdminRequest};
use status::api::{Access, BackupFile, Eviction, WhoAmI};
use status::finding::{Listing, Severity};
use status::kubernetes::ClaimRequest;
use status::overview::{Claim, Overview};
use status::quota::What;
use status::snapshot::SnapshotRequest;
use status::{LockReport, SessionReport};

use crate::api::{Api, Caller, Installation, authorize, no_route};
use crate::message::{Call, HttpError, Reply, json, parse};
use crate::paging::{Parameters, decoded};
use crate::rights::Need;
use crate::routes::{BACKUPS, EVICT, LOCKS, OVERVIEW_OF, SESSIONS};

impl Api {
    pub(crate) async fn v1(&self, caller: &Caller, route: &str, call: &Call) -> Result<Reply, HttpError> {
        match (&call.method, route) {
            (&Method::POST, "admin") => Ok(json(&self.admin(caller, call.exact_document()?).await?)),
            (&Method::POST, "sessions/evict") => {
                let Eviction { id, node } = call.document()?;
                if let Some(node) = node.filter(|_| caller.access == Access::Admin) {
                    self.check_session(&id, &node).await?;
                }
                self.plain(caller, Call::post(&format!("{EVICT}{id}"), &())).await?;
                Ok(json(&AdminAnswer::Done))
            }
            (&Method::POST, "quotas") => Ok(json(&self.change_quota(caller, call.exact_document()?).await?)),
            (&Method::POST, "claims") => {
                authorize(caller, Need::Change)?;
                let request: ClaimRequest = call.exact_document()?;
                let what = serde_json::json!({"route": call.path, "request": request});
                let changed = self.backend().change_claim(request).await;
                self.record(caller, what, changed.as_ref().err().map(|error| error.why.clone())).await;
                changed.map(|()| json(&AdminAnswer::Done))
            }
            (&Method::POST, "claim-plans") => {
                authorize(caller, Need::Change)?;
                Ok(json(&self.backend().plan_claim(call.exact_document()?).await?))
            }
            (&Method::GET, _) => match route.split_once('/') {
                Some(("claims", name)) => Ok(json(&self.claim(&decoded(name)).await?)),
                Some(("claim-specs", name)) => Ok(json(&self.backend().claim_spec(&decoded(name)).await?)),
                _ => self.read(caller, route, call).await,
            },
            _ => Err(no_route(call)),
        }
    }

    /// A list that includes the entries of `volume`, or those of all volumes.
    async fn fetch_list<T: DeserializeOwned>(
        &self,
        route: &str,
        volume: Option<&str>,
    ) -> Result<Vec<T>, HttpError> {
        parse(self.backend().send(Call::list(route, volume)).await?).await
    }

    /// Refuses if the session belongs to another node. A new volume with the same name uses the same session IDs.
    async fn check_session(&self, id: &str, node: &str) -> Result<(), HttpError> {
        let volume = id.split_once('/').map(|(volume, _)| volume);
        let sessions: Vec<SessionReport> = self.fetch_list(SESSIONS, volume).await?;
        let why = match sessions.iter().find(|session| session.id == id) {
            Some(session) if session.node == node => return Ok(()),
            Some(session) => format!("session {id} belongs to {}, not to {node}", session.node),
            None => format!("session {id} not found"),
        };
        Err(HttpError::refused(format!("{why}; `holdfast session list` shows the open sessions")))
    }

    async fn claim(&self, name: &str) -> Result<Claim, HttpError> {
        let volume = self.volume(name).await?;
        let overview = match self.overview_of(&volume).await {
            Some(overview) => Arc::new(overview),
            None => self.overview(true).await,
        };
        overview.claim(&volume).cloned().ok_or_else(|| match overview.errors.first() {
            Some(why) => HttpError::unavailable(why),
            None => HttpError::new(
                StatusCode::NOT_FOUND,
                format!("volume {name} does not exist; `holdfast volume list` shows the volumes"),
            ),
        })
    }

    /// The overview with only this volume's claim; `None` if the server does not return it.
    async fn overview_of(&self, volume: &str) -> Option<Overview> {
        if !volume.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return None;
        }
        let mut overview = self.fetch(&format!("{OVERVIEW_OF}{volume}")).await.ok()?;
        self.backend().complete(&mut overview).await;
        Some(overview)
    }

    async fn read(&self, caller: &Caller, route: &str, call: &Call) -> Result<Reply, HttpError> {
        let asked = Parameters::parse(&call.query)?;
        if route == "volume-backups" {
            return self.volume_backups(caller, &asked).await;
        }
        let volume = match &asked.volume {
            Some(name) => Some(self.volume(name).await?),
            None => None,
        };
        let is_asked = |name: &String| volume.as_ref().is_none_or(|volume| volume == name);
        let unexpected = || HttpError::unavailable("unexpected answer from the metadata leader");
        Ok(match route {
            "whoami" => {
                let Installation { platform, command, flags } = self.backend().installation();
                let version = env!("CARGO_PKG_VERSION").to_owned();
                json(&WhoAmI {
                    name: caller.name.clone(),
                    access: caller.access,
                    platform,
                    version,
                    command,
                    flags,
                    kubeconfig: None,
                    context: None,
                })
            }
            "overview" if asked.claims => json(&*self.overview(asked.fresh).await),
            "overview" => {
                json(&Overview { claims: Vec::new(), ..Overview::clone(&*self.overview(asked.fresh).await) })
            }
            "findings" | "causes" => {
                let listing = if route == "causes" { Listing::ByCause } else { Listing::ByCheck };
                let overview = self.overview(asked.fresh).await;
                let mut findings = self.backend().findings(&overview, listing).await;
                // Programs of release 0.3 read `findings`, and cannot parse a list with a hint.
                findings.retain(|one| listing == Listing::ByCause || one.severity > Severity::Hint);
                // Equal keys keep the order of the checks, in which causes come before their effects.
                asked.page(&findings, |one| (Severity::Failure as u8 - one.severity as u8).to_string())
            }
            "claims" => {
                let overview = self.overview(asked.fresh).await;
                asked.page(known(&overview, &overview.claims)?, |claim| claim.title())
            }
            "nodes" => {
                let overview = self.overview(asked.fresh).await;
                asked.page(known(&overview, &overview.nodes)?, |node| node.name.clone())
            }
            "jobs" => {
                let AdminAnswer::Jobs { mut jobs, .. } = self.admin(caller, AdminRequest::Jobs).await? else {
                    return Err(unexpected());
                };
                jobs.retain(|job| is_asked(&job.target));
                asked.page(&jobs, |job| format!("{:020}", u64::MAX - job.id))
            }
            "snapshots" => {
                let request = AdminRequest::Snapshot(SnapshotRequest::List { volume: volume.clone() });
                let AdminAnswer::Snapshots { snapshots } = self.admin(caller, request).await? else {
                    return Err(unexpected());
                };
                asked.page(&snapshots, |one| format!("{} {:020}", one.volume, one.number))
            }
            "sessions" => {
                let mut sessions: Vec<SessionReport> = self.fetch_list(SESSIONS, volume.as_deref()).await?;
                sessions.retain(|session| is_asked(&session.volume));
                asked.page(&sessions, |session| session.id.clone())
            }
            "locks" => {
                let mut locks: Vec<LockReport> = self.fetch_list(LOCKS, volume.as_deref()).await?;
                locks.retain(|lock| is_asked(&lock.volume));
                asked.page(&locks, |lock| format!("{} {:020}", lock.volume, lock.ino))
            }
            "volume-options" => {
                let claim = match &volume {
                    Some(name) => Some(self.claim(name).await?),
                    None => None,
                };
                // Equal keys keep the order of the table.
                asked.page(&status::options::table(claim.as_ref()), |_| String::new())
            }
            "quotas" => {
                let volume =
                    volume.clone().ok_or_else(|| HttpError::malformed("give the parameter volume"))?;
                json(&self.quota(caller, volume, What::List).await?)
            }
            "backups" => {
                let backups: Vec<BackupFile> = self.fetch(BACKUPS).await?;
                asked.page(&backups, |backup| format!("{:020}", u64::MAX - backup.created))
            }
            "backup-targets" => {
                asked.page(&self.backup_report(caller).await?.targets, |one| one.spec.name.clone())
            }
            "backup-plans" => {
                let mut plans = self.backup_report(caller).await?.plans;
                if let Some(name) = &volume {
                    // The plans of a volume that is gone are found by its name.
                    let details = self.claim(name).await.ok().and_then(|claim| claim.details);
                    plans.retain(|plan| plan.covers(name, details.as_ref()));
                }
                asked.page(&plans, |plan| plan.spec.name.clone())
            }
            "restores" => {
                asked.page(&self.backup_report(caller).await?.restores, |one| one.spec.name.clone())
            }
            "storage-classes" => asked.page(&self.backend().storage_classes().await?, |one| one.name.clone()),
            "gateways" => asked.page(&self.backend().gateways().await?, |one| one.name.clone()),
            "deleted-claims" => asked.page(&self.backend().deleted_claims().await?, |one| one.claim.clone()),
            "history" => asked.page(&self.samples(volume.as_deref()), |sample| format!("{:020}", sample.at)),
            _ => return Err(no_route(call)),
        })
    }
}

/// Refuses to pass off a list that could not be gathered as an empty one.
fn known<'a, T>(overview: &Overview, list: &'a [T]) -> Result<&'a [T], HttpError> {
    match overview.errors.first() {
        Some(why) if list.is_empty() => Err(HttpError::unavailable(why)),
        _ => Ok(list),
    }
}
