//! The entry of every request: authorization, the audit trail, and the server's plain routes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::api::Access;
use status::finding::{Finding, Listing};
use status::kubernetes::{ClaimRequest, ClaimSpec, DeletedClaim, GatewayReport, StorageClassReport};
use status::overview::{Overview, Platform, Sample};
use status::quota::QuotaRequest;

use crate::history::{self, History};
use crate::message::{Call, HttpError, Reply, now, parse, read_body};
use crate::rights::{Need, hide_file_names, need_of, volumes_in};
use crate::routes::{
    ADMIN, BACKUP, BACKUP_FILE, BACKUPS, EVICT, LEAVE, LOCKS, LOOKUP, OVERVIEW, QUOTA, SESSIONS, STATUS,
    SUMMARY, V1,
};

/// How long an overview is reused, unless something is changed through this API.
const REUSED_FOR: Duration = Duration::from_secs(2);

/// An authenticated caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caller {
    /// The authenticated name.
    pub name: String,
    /// The person behind it, as far as the caller says so.
    pub user: Option<String>,
    /// The ID of the token, which the audit log of Kubernetes ties to whoever requested it.
    pub credential: Option<String>,
    /// What the caller may do.
    pub access: Access,
}

impl Caller {
    /// The name for audit trails.
    pub fn author(&self) -> String {
        self.user.as_ref().map_or_else(|| self.name.clone(), |user| format!("{} ({user})", self.name))
    }
}

/// The installation that an API belongs to.
#[derive(Clone, Debug)]
pub struct Installation {
    /// Its kind.
    pub platform: Platform,
    /// The words before a subcommand.
    pub command: String,
    /// The flags that select it, quoted for a shell.
    pub flags: String,
}

/// The server behind an API. The operator overrides the provided methods.
#[async_trait::async_trait]
pub trait Backend: Send + Sync + 'static {
    /// Which installation this is.
    fn installation(&self) -> Installation;

    /// Sends a call to one of the server's plain routes. Fails if the server cannot be reached.
    async fn send(&self, call: Call) -> Result<Reply, HttpError>;

    /// Runs the checks of `holdfast doctor`.
    async fn findings(&self, overview: &Overview, listing: Listing) -> Vec<Finding>;

    /// Carries out an administrative request.
    async fn admin(&self, call: AdminCall) -> Result<AdminAnswer, HttpError> {
        parse(self.send(Call::post(ADMIN, &call)).await?).await
    }

    /// The name of the volume that a claim is bound to now.
    async fn volume_of(&self, namespace: &str, claim: &str) -> Result<String, HttpError> {
        let why = format!(
            "cannot look up claim {namespace}/{claim} without Kubernetes; give the volume's name, or omit --data"
        );
        Err(HttpError::new(StatusCode::NOT_FOUND, why))
    }

    /// What a claim asks for. The claim is given as `namespace/name`.
    async fn claim_spec(&self, _claim: &str) -> Result<ClaimSpec, HttpError> {
        Err(no_claims())
    }

    /// Creates or expands a claim with the server's permissions.
    async fn change_claim(&self, _request: ClaimRequest) -> Result<(), HttpError> {
        Err(no_claims())
    }

    /// Checks such a request, and returns its writes for a caller that makes them with its own permissions.
    async fn plan_claim(&self, _request: ClaimRequest) -> Result<Value, HttpError> {
        Err(no_claims())
    }

    /// Holdfast's StorageClasses.
    async fn storage_classes(&self) -> Result<Vec<StorageClassReport>, HttpError> {
        Ok(Vec::new())
    }

    /// The Gateway resources.
    async fn gateways(&self) -> Result<Vec<GatewayReport>, HttpError> {
        Ok(Vec::new())
    }

    /// The claims that the volumes in the trash had.
    async fn deleted_claims(&self) -> Result<Vec<DeletedClaim>, HttpError> {
        Ok(Vec::new())
    }

    /// Adds to an overview what the server does not know.
    async fn complete(&self, _overview: &mut Overview) {}

    /// Publishes a change, which has been logged already. `what` contains no file names.
    async fn announce(&self, _caller: &Caller, _what: &str, _succeeded: bool) {}
}

/// An overview, with the times and the number of changes at which it was gathered.
struct Cached {
    overview: Arc<Overview>,
    began: Instant,
    ended: Instant,
    changes: u64,
}

/// The API of one installation.
pub struct Api {
    backend: Arc<dyn Backend>,
    /// Locked while an overview is gathered, so that concurrent callers share it.
    cached: tokio::sync::Mutex<Option<Cached>>,
    changes: AtomicU64,
    history: Mutex<History>,
}

impl Api {
    /// An API with an empty history.
    pub fn new(backend: Arc<dyn Backend>) -> Arc<Api> {
        Arc::new(Api {
            backend,
            cached: Default::default(),
            changes: AtomicU64::new(0),
            history: Mutex::default(),
        })
    }

    /// The server behind it.
    pub(crate) fn backend(&self) -> &dyn Backend {
        self.backend.as_ref()
    }

    /// Answers a call. A change runs to its end even if the caller disconnects, so that it is recorded.
    #[border::boxed]
    pub async fn answer(self: Arc<Self>, caller: Caller, call: Call) -> Reply {
        let only_reads = call.method == Method::GET && call.path.starts_with(V1);
        let answering = async move {
            let reply = match call.path.strip_prefix(V1) {
                Some(route) => self.v1(&caller, route, &call).await?,
                None => self.plain(&caller, call).await?,
            };
            if caller.access == Access::Admin {
                return Ok(reply);
            }
            let mut document: Value = parse(reply).await?;
            hide_file_names(&mut document);
            Ok(crate::json(&document))
        };
        let answer = match only_reads {
            true => answering.await,
            false => tokio::spawn(answering).await.unwrap_or_else(|error| Err(HttpError::unavailable(error))),
        };
        answer.unwrap_or_else(HttpError::into_reply)
    }

    /// Samples the history. Never returns.
    #[border::boxed]
    pub async fn keep_history(&self) {
        loop {
            tokio::time::sleep(history::INTERVAL).await;
            // Without a leader the graphs have a gap.
            if let Ok(summary) = self.fetch(SUMMARY).await {
                self.history.lock().add(&summary);
            }
        }
    }

    pub(crate) fn samples(&self, volume: Option<&str>) -> Vec<Sample> {
        self.history.lock().samples(volume)
    }

    /// Passes a call on to the server, if its route is listed here.
    pub(crate) async fn plain(&self, caller: &Caller, call: Call) -> Result<Reply, HttpError> {
        let need = match (&call.method, call.path.as_str()) {
            (&Method::POST, ADMIN) => {
                let AdminCall { request, .. } = call.document()?;
                return Ok(crate::json(&self.admin(caller, request).await?));
            }
            (&Method::GET, STATUS | SESSIONS | LOCKS | BACKUPS) => Need::View,
            (&Method::POST, LOOKUP) => Need::Files,
            (&Method::POST, QUOTA) if call.document::<QuotaRequest>()?.what.is_read() => Need::Files,
            (&Method::POST, QUOTA | BACKUPS) => Need::Change,
            (&Method::POST, path) if path.starts_with(EVICT) || path.starts_with(LEAVE) => Need::Change,
            // A backup contains all small files, so its download is recorded like a change.
            (&Method::GET, path) if path == BACKUP || path.starts_with(BACKUP_FILE) => Need::Change,
            _ => return Err(no_route(&call)),
        };
        authorize(caller, need)?;
        let what = json!({"route": call.path, "request": call.document::<Value>().unwrap_or_default()});
        let reply = match self.backend.send(call).await {
            Ok(reply) if !reply.status().is_success() => {
                Err(read_body(reply).await.expect_err("the status is an error"))
            }
            reply => reply,
        };
        if need == Need::Change {
            self.record(caller, what, reply.as_ref().err().map(|failure| failure.why.clone())).await;
        }
        reply
    }

    /// Carries out an administrative request. A refusal is a failure.
    pub(crate) async fn admin(
        &self,
        caller: &Caller,
        mut request: AdminRequest,
    ) -> Result<AdminAnswer, HttpError> {
        let (need, what) = (need_of(&request), json!(request));
        authorize(caller, need)?;
        for name in volumes_in(&mut request) {
            *name = self.volume(name).await?;
        }
        let answer = match request {
            AdminRequest::ModifyVolume(request) => {
                status::modify::send(request, |one| self.ask(caller, one)).await
            }
            request => self.ask(caller, request).await,
        };
        if need == Need::Change {
            self.record(caller, what, answer.as_ref().err().map(|failure| failure.why.clone())).await;
        }
        answer
    }

    async fn ask(&self, caller: &Caller, request: AdminRequest) -> Result<AdminAnswer, HttpError> {
        match self.backend.admin(AdminCall { by: caller.author(), request }).await? {
            AdminAnswer::Refused { why, temporary: true, code } => {
                Err(HttpError::unavailable(why).with_code(code))
            }
            AdminAnswer::Refused { why, temporary: false, code } => {
                Err(HttpError::refused(why).with_code(code))
            }
            answer => Ok(answer),
        }
    }

    pub(crate) async fn record(&self, caller: &Caller, mut what: Value, error: Option<String>) {
        self.changes.fetch_add(1, Ordering::Relaxed);
        tracing::info!(by = caller.author(), credential = caller.credential, request = %what, error, "handled a change through the API");
        hide_file_names(&mut what);
        self.backend.announce(caller, &what.to_string(), error.is_none()).await;
    }

    /// The name of a volume that is given by its name or as `namespace/claim`.
    pub(crate) async fn volume(&self, name: &str) -> Result<String, HttpError> {
        match name.split_once('/') {
            Some((namespace, claim)) => self.backend.volume_of(namespace, claim).await,
            None => Ok(name.to_owned()),
        }
    }

    pub(crate) async fn fetch<T: serde::de::DeserializeOwned>(&self, route: &str) -> Result<T, HttpError> {
        parse(self.backend.send(Call::get(route)).await?).await
    }

    /// The overview. With `fresh`, its gathering began after this call.
    pub(crate) async fn overview(&self, fresh: bool) -> Arc<Overview> {
        let asked = Instant::now();
        let mut cached = self.cached.lock().await;
        let changes = self.changes.load(Ordering::Relaxed);
        let is_current = |last: &&Cached| {
            last.began >= asked || !fresh && last.changes == changes && last.ended.elapsed() < REUSED_FOR
        };
        if let Some(last) = cached.as_ref().filter(is_current) {
            return Arc::clone(&last.overview);
        }
        let began = Instant::now();
        let mut overview = match self.fetch(OVERVIEW).await {
            Ok(overview) => overview,
            Err(HttpError { status, why, .. }) => {
                // A server that refuses is no leader, or an old one. It still has a status.
                let report =
                    if status == StatusCode::CONFLICT { self.fetch(STATUS).await.ok() } else { None };
                Overview {
                    errors: vec![why],
                    report,
                    ..Overview::empty(now(), self.backend.installation().platform)
                }
            }
        };
        self.backend.complete(&mut overview).await;
        let overview = Arc::new(overview);
        *cached = Some(Cached { overview: Arc::clone(&overview), began, ended: Instant::now(), changes });
        overview
    }
}

pub(crate) fn authorize(caller: &Caller, need: Need) -> Result<(), HttpError> {
    if need == Need::View || caller.access == Access::Admin {
        return Ok(());
    }
    tracing::info!(
        by = caller.author(),
        credential = caller.credential,
        "refused a viewer's request that needs an admin"
    );
    let why = "a viewer may neither change anything nor see file names; ask for a RoleBinding to the Role holdfast-admin";
    Err(HttpError::new(StatusCode::FORBIDDEN, why))
}

fn no_claims() -> HttpError {
    HttpError::refused("claims exist only on Kubernetes; use `kubectl holdfast`, without --data")
}

pub(crate) fn no_route(call: &Call) -> HttpError {
    let why = format!(
        "the API has no route {} {}; check that the server runs the same release",
        call.method, call.path
    );
    HttpError::new(StatusCode::NOT_FOUND, why)
}
