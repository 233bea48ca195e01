//! The JSON API on the admin socket, and the plain routes of a process that manages volumes.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use admin_api::{Backend, Call, Caller, HttpError, Installation, Reply, json, shell_word};
use anyhow::bail;
use http_body_util::Either;
use hyper::{Method, Response};
use status::api::{Access, BackupFile, Lookup};
use status::finding::{Finding, Listing};
use status::overview::{Overview, Platform};

use crate::http::{self, NO_METADATA, StatusSource};
use crate::routes::{BACKUP_FILE, BACKUPS, LOOKUP, OVERVIEW, OVERVIEW_OF, SUMMARY};
use crate::stream::Streamed;

/// The result of a [`Manager`]'s method.
pub type Managed<'a, T> = Pin<Box<dyn Future<Output = anyhow::Result<T>> + Send + 'a>>;

const NO_SCHEDULE: &str = "only the metadata replicas of a cluster write scheduled backups; `holdfast metadata backups \
                           --protected` lists manual ones";

/// The claims that an overview lists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Claims {
    /// No claims.
    None,
    /// The claim of the volume with this name.
    Of(String),
    /// The claims of all volumes.
    All,
}

/// A metadata replica or a `holdfast up`.
pub trait Manager: Send + Sync {
    /// The kind of installation.
    fn platform(&self) -> Platform;

    /// The overview. It reads the rows of only those volumes whose claims it lists.
    fn overview(&self, claims: Claims) -> Managed<'_, Overview>;

    /// The inode number of a directory.
    fn lookup(&self, lookup: Lookup) -> Managed<'_, u64>;

    /// The scheduled backups of this process, newest first.
    fn backups(&self) -> Managed<'_, Vec<BackupFile>> {
        Box::pin(async { bail!(NO_SCHEDULE) })
    }

    /// The content of one of them.
    fn open_backup(&self, _name: String) -> Managed<'_, Streamed> {
        Box::pin(async { bail!(NO_SCHEDULE) })
    }

    /// Records a backup that a caller on another machine has stored.
    fn note_backup(&self, _backup: BackupFile) -> Managed<'_, ()> {
        Box::pin(async { bail!(NO_SCHEDULE) })
    }
}

/// Answers a call if its route is one of a [`Manager`].
pub(crate) async fn manage(pages: &dyn StatusSource, call: &Call) -> Result<Option<Reply>, HttpError> {
    let manager = || pages.manager().ok_or_else(|| HttpError::refused(NO_METADATA));
    let reply = match (&call.method, call.path.as_str()) {
        (&Method::GET, OVERVIEW) => manager()?.overview(Claims::All).await.map(|overview| json(&overview)),
        (&Method::GET, SUMMARY) => manager()?.overview(Claims::None).await.map(|overview| json(&overview)),
        (&Method::GET, path) if path.starts_with(OVERVIEW_OF) => {
            let claims = Claims::Of(path[OVERVIEW_OF.len()..].to_owned());
            manager()?.overview(claims).await.map(|overview| json(&overview))
        }
        (&Method::POST, LOOKUP) => manager()?.lookup(call.document()?).await.map(|ino| json(&ino)),
        (&Method::GET, BACKUPS) => manager()?.backups().await.map(|backups| json(&backups)),
        (&Method::POST, BACKUPS) => manager()?.note_backup(call.document()?).await.map(|()| json(&())),
        (&Method::GET, path) if path.starts_with(BACKUP_FILE) => {
            let body = manager()?.open_backup(path[BACKUP_FILE.len()..].to_owned()).await;
            body.map(|body| Response::new(Either::Right(body)))
        }
        _ => return Ok(None),
    };
    reply.map(Some).map_err(|error| HttpError::refused(format!("{error:#}")))
}

/// The process behind an admin socket.
pub(crate) struct Local {
    pages: Arc<dyn StatusSource>,
    data: PathBuf,
}

impl Local {
    pub(crate) fn new(pages: Arc<dyn StatusSource>, socket: Option<&Path>) -> Local {
        let data = socket.and_then(Path::parent).and_then(|data| data.canonicalize().ok());
        Local { pages, data: data.unwrap_or_else(|| "DIR".into()) }
    }

    /// Whoever can open the socket may do everything.
    pub(crate) fn caller() -> Caller {
        Caller { name: "admin socket".to_owned(), user: None, credential: None, access: Access::Admin }
    }
}

#[async_trait::async_trait]
impl Backend for Local {
    fn installation(&self) -> Installation {
        Installation {
            platform: self.pages.manager().map_or(Platform::Cluster, |manager| manager.platform()),
            command: "holdfast".to_owned(),
            flags: format!("--data {}", shell_word(&self.data.to_string_lossy())),
        }
    }

    async fn send(&self, call: Call) -> Result<Reply, HttpError> {
        Ok(http::answer(call, self.pages.as_ref(), true).await)
    }

    async fn findings(&self, overview: &Overview, listing: Listing) -> Vec<Finding> {
        let Installation { command, flags, .. } = self.installation();
        doctor::examine(
            &doctor::Facts { overview, kubernetes: None, command: &command, flags: &flags },
            listing,
        )
    }
}
