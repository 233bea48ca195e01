//! The HTTP server of every daemon: `/metrics`, `/healthz` and `/readyz` on TCP, and all routes on the admin socket.

use std::future::Future;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use admin_api::server::serve;
use admin_api::{Api, Call, HttpError, Reply};
use anyhow::Context;
use fuse::OpStats;
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use status::admin::{AdminAnswer, AdminCall};
use status::metadata_disk::MetadataDisk;
use status::quota::{Page, QuotaRequest};
use status::variables::RESTRICTED_METRICS;
use status::{LockReport, Report, SessionReport};
use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinHandle;

use crate::api::{Local, Manager, manage};
use crate::metrics;
use crate::network::with_network;
use crate::routes::{
    ADMIN, BACKUP, CHECKPOINT, EVICT, FAIL_DISK, HEALTHZ, LEAVE, LOCKS, METRICS, QUOTA, READYZ, SESSIONS,
    STATUS, V1,
};
use crate::sizing::with_sizing;
use crate::stream::Streamed;

/// How long a connection may take to send the head of its next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The error for requests that need the metadata service.
pub(crate) const NO_METADATA: &str = "this process does not store metadata; use the --data directory of the cluster's `holdfast metadata serve`";

/// What the pages show at one moment.
pub struct StatusSnapshot {
    /// The status document.
    pub report: Report,
    /// What each volume's mount counted.
    pub operations: Vec<(String, Vec<OpStats>)>,
}

/// Why a [`StatusSource`] has not carried out a request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The process is shutting down.
    #[error("stopping")]
    Stopping,
    /// Only another process can carry it out. The text says which.
    #[error("{0}")]
    Elsewhere(String),
    /// This process has tried.
    #[error("{0:#}")]
    Failed(#[from] anyhow::Error),
}

impl RequestError {
    /// The immediate result of a request that belongs [elsewhere](RequestError::Elsewhere).
    pub fn elsewhere<T: Send + 'static>(why: &str) -> Requested<'static, T> {
        Box::pin(std::future::ready(Err(RequestError::Elsewhere(why.to_owned()))))
    }
}

/// The result of a request to a [`StatusSource`].
pub type Requested<'a, T> = Pin<Box<dyn Future<Output = Result<T, RequestError>> + Send + 'a>>;

/// Where the pages take it from.
pub trait StatusSource: Send + Sync + 'static {
    /// What they show now; `None` while everything stops.
    fn gather(&self) -> Pin<Box<dyn Future<Output = Option<StatusSnapshot>> + Send + '_>>;

    /// The disk of this process's metadata, if it has any. Unlike [`StatusSource::gather`], it never waits for that disk.
    fn metadata_disk(&self) -> Option<MetadataDisk> {
        None
    }

    /// The further routes of a process that manages volumes.
    fn manager(&self) -> Option<&dyn Manager> {
        None
    }

    /// The usage of all volumes for `/metrics`; empty unless this process is the metadata leader.
    fn usage(&self) -> Pin<Box<dyn Future<Output = Vec<metrics::VolumeUsage>> + Send + '_>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Handles a quota request; `None` while everything stops.
    fn handle_quota(
        &self,
        request: QuotaRequest,
    ) -> Pin<Box<dyn Future<Output = Option<anyhow::Result<Page>>> + Send + '_>>;

    /// Carries out an administrative request.
    fn admin(&self, _call: AdminCall) -> Pin<Box<dyn Future<Output = AdminAnswer> + Send + '_>> {
        Box::pin(std::future::ready(AdminAnswer::refused(NO_METADATA)))
    }

    /// Makes the metadata rows durable now, so that the next start is quick.
    fn checkpoint(&self) -> Requested<'_, ()>;

    /// Begins a backup of the metadata.
    fn backup(&self) -> Requested<'_, Streamed>;

    /// The locks of programs on files, in the volume with this name or in all.
    fn locks(&self, _volume: Option<String>) -> Requested<'_, Vec<LockReport>> {
        let why = "this process does not track locks; use the --data directory of `holdfast up` or `holdfast \
             metadata serve`";
        RequestError::elsewhere(why)
    }

    /// Lists the open sessions of the volume with this name, or of all.
    fn sessions(&self, _volume: Option<String>) -> Requested<'_, Vec<SessionReport>> {
        RequestError::elsewhere(NO_METADATA)
    }

    /// Ends the session with this id.
    fn evict(&self, _session: String) -> Requested<'_, ()> {
        RequestError::elsewhere(NO_METADATA)
    }

    /// Takes replicas out of the metadata's group.
    fn leave(&self, _replicas: Vec<String>) -> Requested<'_, ()> {
        let why = "this process is not a metadata replica of a cluster; use the --data directory of `holdfast \
             metadata serve`";
        RequestError::elsewhere(why)
    }
}

/// Serves all pages on the admin socket, and the public ones on `metrics`, until the tasks are aborted.
pub fn serve_all(
    socket: &Path,
    metrics: Option<std::net::TcpListener>,
    pages: Arc<dyn StatusSource>,
) -> anyhow::Result<Vec<JoinHandle<()>>> {
    is_port_restricted()?;
    let mut servers = vec![tokio::spawn(serve_admin(bind_admin(socket)?, pages.clone()))];
    if let Some(listener) = metrics {
        let listener = TcpListener::from_std(listener).context("cannot use the metrics socket")?;
        servers.push(tokio::spawn(serve_tcp(listener, pages)));
    }
    Ok(servers)
}

/// Serves the public pages on `listener` until dropped.
#[border::boxed]
pub async fn serve_tcp(listener: TcpListener, pages: Arc<dyn StatusSource>) {
    let handle = move |request| respond(request, pages.clone(), None);
    serve(|context| listener.poll_accept(context), IDLE_TIMEOUT, handle).await;
}

/// The same for a process without a status document. `scrape` returns its metrics, or `None` while it is not ready.
pub async fn serve_scrapes(
    listener: TcpListener,
    scrape: impl Fn() -> Option<String> + Clone + Send + 'static,
) {
    let handle = move |request: Request<Incoming>| {
        let plain = |status, line: &str| admin_api::reply(status, "text/plain", format!("{line}\n"));
        std::future::ready(match (request.uri().path(), scrape()) {
            (HEALTHZ, _) => plain(StatusCode::OK, "ok"),
            (READYZ, Some(_)) => plain(StatusCode::OK, "ready"),
            (METRICS, Some(metrics)) => admin_api::reply(StatusCode::OK, OPEN_METRICS, metrics),
            (READYZ | METRICS, None) => plain(StatusCode::SERVICE_UNAVAILABLE, "not ready; see the log"),
            _ => plain(StatusCode::NOT_FOUND, "not found"),
        })
    };
    serve(|context| listener.poll_accept(context), IDLE_TIMEOUT, handle).await;
}

/// Makes the admin socket, which only its owner may use.
pub fn bind_admin(path: &Path) -> anyhow::Result<UnixListener> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot remove the stale socket {}", path.display()));
        }
        _ => {}
    }
    let listener =
        UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    // The data directory may belong to another user, and then cannot be restricted.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
        .with_context(|| format!("cannot set the permissions of {}", path.display()))?;
    Ok(listener)
}

/// Serves all pages on the admin socket until dropped.
#[border::boxed]
pub async fn serve_admin(listener: UnixListener, pages: Arc<dyn StatusSource>) {
    let address = listener.local_addr().ok();
    let local = Local::new(pages.clone(), address.as_ref().and_then(|address| address.as_pathname()));
    let api = Api::new(Arc::new(local));
    let served = api.clone();
    let handle = move |request| respond(request, pages.clone(), Some(served.clone()));
    tokio::join!(serve(|context| listener.poll_accept(context), IDLE_TIMEOUT, handle), api.keep_history());
}

/// Whether the user has said that only trusted scrapers reach the port of the metrics.
fn is_port_restricted() -> anyhow::Result<bool> {
    match std::env::var(RESTRICTED_METRICS) {
        Ok(text) if !text.is_empty() => types::spelling::boolean(&text)
            .with_context(|| format!("invalid {RESTRICTED_METRICS} {text:?}; use true or false")),
        _ => Ok(false),
    }
}

/// Answers a request from a connection. Only the admin socket has an `api`.
async fn respond(request: Request<Incoming>, pages: Arc<dyn StatusSource>, api: Option<Arc<Api>>) -> Reply {
    match (Call::read(request).await, api) {
        (Ok(call), Some(api)) if call.path.starts_with(V1) => api.answer(Local::caller(), call).await,
        (Ok(call), api) => answer(call, pages.as_ref(), api.is_some()).await,
        (Err(failure), _) => failure.into_reply(),
    }
}

/// Answers a call of a plain route. Without `admin`, only the public ones exist.
#[border::boxed]
pub async fn answer(call: Call, pages: &dyn StatusSource, admin: bool) -> Reply {
    if admin && let Some(reply) = manage(pages, &call).await.transpose() {
        return reply.unwrap_or_else(HttpError::into_reply);
    }
    let text = "text/plain; charset=utf-8";
    if matches!((&call.method, call.path.as_str()), (&Method::GET, HEALTHZ | READYZ))
        && let Some(hung) =
            pages.metadata_disk().filter(MetadataDisk::is_hung).and_then(|disk| disk.to_problem())
    {
        return admin_api::reply(StatusCode::SERVICE_UNAVAILABLE, text, format!("{}\n", hung.message));
    }
    let stopping = (StatusCode::SERVICE_UNAVAILABLE, text, "stopping\n".to_string());
    let (status, kind, body) = match (&call.method, call.path.as_str()) {
        (&Method::GET, HEALTHZ) => (StatusCode::OK, text, "ok\n".to_string()),
        (&Method::GET, READYZ) => match pages.gather().await.map(|live| live.report) {
            None => stopping,
            Some(report) if report.is_serving() => (StatusCode::OK, text, "ready\n".to_string()),
            Some(report) => {
                let why = report.why.unwrap_or_else(|| report.state.to_string());
                (StatusCode::SERVICE_UNAVAILABLE, text, format!("{why}\n"))
            }
        },
        (&Method::GET, METRICS) => match pages.gather().await {
            None => stopping,
            Some(live) => {
                let mut report = with_sizing(with_network(live.report));
                // Anybody may reach the port, and the quotas of owners name users and groups.
                if !admin && !is_port_restricted().unwrap_or(false) {
                    report.mounts.iter_mut().for_each(|mount| mount.owner_quotas.clear());
                }
                (StatusCode::OK, OPEN_METRICS, metrics::text(&report, live.operations, &pages.usage().await))
            }
        },
        (&Method::GET, STATUS) if admin => match pages.gather().await {
            None => stopping,
            Some(live) => match serde_json::to_string(&with_sizing(with_network(live.report))) {
                Ok(body) => (StatusCode::OK, "application/json", body),
                Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, text, format!("{error}\n")),
            },
        },
        (&Method::POST, QUOTA) if admin => match call.document() {
            Err(error) => (StatusCode::BAD_REQUEST, text, format!("{error:#}\n")),
            Ok(request) => match pages.handle_quota(request).await {
                None => stopping,
                Some(done) => match done.and_then(|page| Ok(serde_json::to_string(&page)?)) {
                    Ok(body) => (StatusCode::OK, "application/json", body),
                    Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, text, format!("{error:#}\n")),
                },
            },
        },
        (&Method::POST, ADMIN) if admin => {
            (StatusCode::OK, "application/json", crate::admin::answer(Some(pages), &call.body).await)
        }
        (&Method::GET, LOCKS) if admin => match pages.locks(call.volume()).await {
            Ok(locks) => match serde_json::to_string(&locks) {
                Ok(body) => (StatusCode::OK, "application/json", body),
                Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, text, format!("{error}\n")),
            },
            Err(why) => (StatusCode::CONFLICT, text, format!("{why}\n")),
        },
        (&Method::GET, BACKUP) if admin => match pages.backup().await {
            Ok(body) => return Response::new(Either::Right(body)),
            Err(why) => (StatusCode::CONFLICT, text, format!("{why}\n")),
        },
        (&Method::POST, CHECKPOINT) if admin => match pages.checkpoint().await {
            Ok(()) => (StatusCode::OK, text, String::new()),
            Err(why) => (StatusCode::CONFLICT, text, format!("{why}\n")),
        },
        (&Method::GET, SESSIONS) if admin => match pages.sessions(call.volume()).await {
            Ok(sessions) => match serde_json::to_string(&sessions) {
                Ok(body) => (StatusCode::OK, "application/json", body),
                Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, text, format!("{error}\n")),
            },
            Err(why) => (StatusCode::CONFLICT, text, format!("{why}\n")),
        },
        (&Method::POST, path) if admin && path.starts_with(EVICT) => {
            match pages.evict(path[EVICT.len()..].to_string()).await {
                Ok(()) => (StatusCode::OK, text, String::new()),
                Err(why) => (StatusCode::CONFLICT, text, format!("{why}\n")),
            }
        }
        (&Method::POST, path) if admin && path.starts_with(LEAVE) => {
            let replicas = path[LEAVE.len()..].split(',').map(str::to_string).collect();
            match pages.leave(replicas).await {
                Ok(()) => (StatusCode::OK, text, String::new()),
                Err(why) => (StatusCode::CONFLICT, text, format!("{why}\n")),
            }
        }
        (&Method::POST, path) if admin && path.starts_with(FAIL_DISK) => {
            let failed = match path[FAIL_DISK.len()..].parse() {
                Ok(disk) => crate::admin::fail_disk(pages, disk).await,
                Err(_) => Err("invalid disk ID: expected a UUID".to_string()),
            };
            match failed {
                Ok(()) => (StatusCode::OK, text, String::new()),
                Err(why) => (StatusCode::CONFLICT, text, format!("{why}\n")),
            }
        }
        (&Method::GET, _) => (
            StatusCode::NOT_FOUND,
            text,
            format!("not found; available paths: {METRICS}, {HEALTHZ}, {READYZ}\n"),
        ),
        _ => (StatusCode::METHOD_NOT_ALLOWED, text, "method not allowed; use GET\n".to_string()),
    };
    admin_api::reply(status, kind, body)
}

/// Why a process without mounts sets no quota.
pub const QUOTAS_ELSEWHERE: &str = "this process does not manage quotas; use the --data directory of `holdfast up` or of the metadata leader";

#[cfg(test)]
mod tests {
    use super::{
        Page, QuotaRequest, Report, Requested, StatusSnapshot, StatusSource, Streamed, bind_admin,
        serve_admin,
    };
    use crate::admin_client::{self, is_served};
    use crate::fixtures::{blank_report, job};
    use crate::stream::streamed;
    use status::UpState;
    use status::admin::{AdminAnswer, AdminCall, AdminRequest, JobReport, JobState};
    use status::quota::What;
    use std::future::Future;
    use std::os::unix::fs::PermissionsExt;
    use std::pin::Pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use uuid::Uuid;

    async fn fail_disk(socket: &std::path::Path, disk: Uuid) -> anyhow::Result<String> {
        admin_client::post(socket, &format!("{}{disk}", super::FAIL_DISK), String::new()).await
    }

    async fn read_backup(
        socket: &std::path::Path,
        take: impl FnMut(&[u8]) -> std::io::Result<()>,
    ) -> anyhow::Result<()> {
        let request = admin_client::request(hyper::Method::GET, super::BACKUP, "")?;
        admin_client::read_response(admin_client::exchange(socket, request).await?, take).await
    }

    /// Counts the backups.
    struct Fixed(AtomicU64);

    impl StatusSource for Fixed {
        fn gather(&self) -> Pin<Box<dyn Future<Output = Option<StatusSnapshot>> + Send + '_>> {
            let report =
                Report { state: UpState::ReadOnly, why: Some("nearly full".into()), ..blank_report() };
            Box::pin(std::future::ready(Some(StatusSnapshot { report, operations: Vec::new() })))
        }

        fn handle_quota(
            &self,
            request: QuotaRequest,
        ) -> Pin<Box<dyn Future<Output = Option<anyhow::Result<Page>>> + Send + '_>> {
            assert_eq!(request.what, What::List);
            let page = Page {
                refused: None,
                counting: false,
                inodes: 3,
                counted: 0,
                quotas: Vec::new(),
                owners: Vec::new(),
                is_capped: false,
            };
            Box::pin(std::future::ready(Some(Ok(page))))
        }

        /// Disk 0 is retired at once. The job for disk 1 succeeds, and that for any other disk fails.
        fn admin(&self, call: AdminCall) -> Pin<Box<dyn Future<Output = AdminAnswer> + Send + '_>> {
            assert!(!call.by.is_empty());
            let failed = JobReport {
                message: Some("files are whole nowhere else".into()),
                ..job(2, JobState::Failed)
            };
            Box::pin(std::future::ready(match call.request {
                AdminRequest::FailDisk { disk, accept_data_loss: false } => match disk.as_u128() {
                    0 => AdminAnswer::Done,
                    1 => AdminAnswer::Job(job(1, JobState::Running)),
                    _ => AdminAnswer::Job(job(2, JobState::Running)),
                },
                AdminRequest::Jobs => {
                    AdminAnswer::Jobs { jobs: vec![job(1, JobState::Done), failed], bytes_per_second: None }
                }
                _ => AdminAnswer::later("not now"),
            }))
        }

        fn checkpoint(&self) -> Requested<'_, ()> {
            Box::pin(std::future::ready(Ok(())))
        }

        fn backup(&self) -> Requested<'_, Streamed> {
            let (parts, body) = streamed();
            let sent = self.0.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                // More than the queue and the socket hold: the peer has to keep up.
                for n in 0..50u8 {
                    parts.send(vec![n; 100_000]).await.expect("the peer reads");
                }
                if sent > 0 {
                    parts.fail(std::io::Error::other("the rows cannot be read")).await;
                }
            });
            Box::pin(std::future::ready(if sent < 2 {
                Ok(body)
            } else {
                Err(anyhow::anyhow!("another one").into())
            }))
        }
    }

    #[tokio::test]
    async fn the_admin_socket_is_private_and_answers() {
        let tmp = tempfile::tempdir().expect("a folder");
        let path = tmp.path().join("admin.sock");
        std::fs::write(&path, "left over").expect("written");
        let listener = bind_admin(&path).expect("bound");
        assert_eq!(std::fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        let server = tokio::spawn(serve_admin(listener, Arc::new(Fixed(AtomicU64::new(0)))));
        assert_eq!(admin_client::status(&path).await.expect("answered").state, UpState::ReadOnly);
        let metrics = admin_client::ask(&path, "/metrics").await.expect("answered");
        assert!(metrics.ends_with("# EOF\n"), "{metrics}");
        let why = format!("{:#}", admin_client::ask(&path, "/readyz").await.expect_err("not ready"));
        assert!(why.contains("nearly full"), "{why}");
        assert!(admin_client::ask(&path, "/else").await.is_err());
        let page = admin_client::post(&path, "/quota", r#"{"volume":"v","order":"list"}"#.into())
            .await
            .expect("answered");
        assert!(page.contains("\"inodes\":3"), "{page}");
        let why = admin_client::post(&path, "/quota", "{}".into()).await.expect_err("no order");
        assert!(format!("{why:#}").contains("cannot parse the request"), "{why:#}");
        fail_disk(&path, Uuid::nil()).await.expect("given up");
        let why = format!("{:#}", fail_disk(&path, Uuid::max()).await.expect_err("refused"));
        assert_eq!(why, "files are whole nowhere else");
        fail_disk(&path, Uuid::from_u128(1)).await.expect("retired by a job");
        let jobs = admin_client::admin(&path, AdminRequest::Jobs).await.expect("answered");
        assert!(matches!(&jobs, AdminAnswer::Jobs { jobs, .. } if jobs.len() == 2), "{jobs:?}");
        let why = admin_client::admin(&path, AdminRequest::Rebalance).await.expect_err("refused");
        assert_eq!(format!("{why:#}"), "not now");
        let call = r#"{"by":"me","request":{"type":"from-the-future"}}"#;
        let answer = admin_client::post(&path, "/admin", call.into()).await.expect("answered");
        assert!(answer.contains("does not understand the request"), "{answer}");
        // A server of release 0.1 answers /admin like any other unknown path.
        let why = admin_client::post(&path, "/unknown", String::new()).await.expect_err("no such route");
        assert!(why.is::<admin_client::OldServer>(), "{why:#}");
        server.abort();
    }

    #[tokio::test]
    async fn a_long_page_comes_whole_or_breaks_off() {
        let tmp = tempfile::tempdir().expect("a folder");
        let path = tmp.path().join("admin.sock");
        assert!(!is_served(&path).await);
        let server =
            tokio::spawn(serve_admin(bind_admin(&path).expect("bound"), Arc::new(Fixed(AtomicU64::new(0)))));
        assert!(is_served(&path).await);
        let mut got = Vec::new();
        let mut take = |part: &[u8]| {
            got.extend_from_slice(part);
            Ok(())
        };
        read_backup(&path, &mut take).await.expect("whole");
        let why = read_backup(&path, &mut take).await.expect_err("broken off");
        assert!(format!("{why:#}").contains("response was interrupted"), "{why:#}");
        let why = read_backup(&path, &mut take).await.expect_err("refused");
        assert_eq!(format!("{why:#}"), "another one");
        let whole: Vec<u8> = (0..50u8).flat_map(|n| vec![n; 100_000]).collect();
        assert!(got.starts_with(&whole));
        server.abort();
        let _ = server.await;
        assert!(!is_served(&path).await, "the socket stays and no process listens");
    }
}
