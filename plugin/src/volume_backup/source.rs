//! Operations on backups. A cluster's worker runs them, or this process if it is given a bucket.

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use admin_api::exact;
use admin_api::routes::V1;
use anyhow::{Context, bail};
use backup_format::order;
use clap::error::ErrorKind;
use codec::RecoveryKey;
use futures_util::future::LocalBoxFuture;
use hyper::Method;
use local_server::admin_client::text_of;
use object::{BackupStore, StoreSpec};
use status::admin::{AdminAnswer, AdminRequest};
use status::problem::Problem;
use status::text::shell_word;
use status::volume_backup::{
    BackupList, Operation, Outcome, Progress, Search, VolumeBackupAnswer, VolumeBackupRequest,
};
use uuid::Uuid;

use super::{ask, progress_text, warn};
use crate::args::{ServerArg, SourceArgs};
use crate::job::Watch;
use crate::needs_holdfast;
use crate::progress::StatusLine;
use crate::server::{Server, UNEXPECTED};

/// How often the progress of work in this process is shown.
const REDRAW: Duration = Duration::from_millis(500);

/// Where a command finds backups.
pub enum Source {
    /// In one target of a cluster, or in all.
    Cluster {
        /// Its server.
        server: Server,
        /// The target that the user has chosen.
        target: Option<String>,
    },
    /// In a bucket that the flags name.
    Bucket(Bucket, &'static dyn BucketAccess),
}

/// A prefix with backups that this process reads.
#[derive(Clone)]
pub struct Bucket {
    /// Its `s3://` URL.
    pub location: String,
    /// Its objects.
    pub store: Arc<dyn BackupStore>,
    /// The backup key.
    pub key: RecoveryKey,
}

/// Reads backups in this process. Only `holdfast` can.
pub trait BucketAccess {
    /// Opens a store. It sends no request.
    fn open(&self, spec: &StoreSpec) -> Result<Arc<dyn BackupStore>, Problem>;

    /// Runs an operation that changes no backup.
    fn inspect<'a>(
        &self,
        bucket: &'a Bucket,
        operation: &'a Operation,
        progress: &'a backup_format::Progress,
    ) -> LocalBoxFuture<'a, Result<Outcome, Problem>>;
}

/// Selects backups. Each field that is set must match.
#[derive(Default)]
pub(super) struct Filter<'a> {
    pub backup: Option<&'a str>,
    /// An older cluster ignores it.
    pub search: Option<&'a Search>,
}

impl Source {
    /// The source that the flags name. Exits with a usage error if they name both a bucket and a cluster.
    pub fn of(
        server: &ServerArg,
        flags: &SourceArgs,
        access: Option<&'static dyn BucketAccess>,
    ) -> anyhow::Result<Source> {
        let (Some(settings), Some(key_file)) = (crate::bucket::store_spec(&flags.store)?, &flags.backup_key)
        else {
            return Ok(Source::Cluster { server: Server::of(server)?, target: flags.target.clone() });
        };
        if server.data().is_some() || server.kube.is_given() {
            let why = "--bucket needs no cluster; omit --data, --kubeconfig, --context and --namespace\n";
            clap::Error::raw(ErrorKind::ArgumentConflict, why).exit();
        }
        let access = access.ok_or_else(|| needs_holdfast("backup --bucket"))?;
        let (store, key) = (access.open(&settings)?, read_key(key_file)?);
        Ok(Source::Bucket(Bucket { location: settings.bucket, store, key }, access))
    }

    /// The target that the user has chosen.
    pub fn target(&self) -> Option<String> {
        match self {
            Source::Cluster { target, .. } => target.clone(),
            Source::Bucket(..) => None,
        }
    }

    /// A subcommand of `backup` to suggest, in backticks.
    pub fn command(&self, words: &str) -> String {
        match self {
            Source::Cluster { server, .. } => server.command(&format!("backup {words}")),
            Source::Bucket(bucket, _) => {
                format!("`holdfast backup {words} --bucket {} ...`", shell_word(&bucket.location))
            }
        }
    }

    /// Runs an operation, and shows `activity` with its progress meanwhile.
    pub(super) async fn run(&self, activity: &str, operation: Operation) -> anyhow::Result<Outcome> {
        match self {
            Source::Cluster { server, .. } => on_worker(server, activity, operation).await,
            Source::Bucket(bucket, access) => {
                let progress = backup_format::Progress::default();
                let work = access.inspect(bucket, &operation, &progress);
                Ok(with_progress(activity, &progress, work).await?)
            }
        }
    }

    /// All pages of the backups that match, oldest first.
    pub(super) async fn backups(&self, filter: Filter<'_>) -> anyhow::Result<BackupList> {
        let mut all = BackupList::default();
        loop {
            let operation = Operation::List {
                target: self.target(),
                plan: None,
                volume: None,
                backup: filter.backup.map(String::from),
                search: filter.search.cloned(),
                cursor: all.next.take(),
            };
            let Outcome::Backups(page) = self.run("listing the backups", operation).await? else {
                bail!(UNEXPECTED)
            };
            all.backups.extend(page.backups);
            all.problems.extend(page.problems);
            all.unfinished.extend(page.unfinished);
            all.next = page.next;
            if all.next.is_none() {
                return Ok(BackupList { backups: order::sorted(all.backups), ..all });
            }
        }
    }
}

/// Reads a backup key from its file.
pub fn read_key(path: &Path) -> anyhow::Result<RecoveryKey> {
    let text = user_file::read_key(path)
        .with_context(|| format!("cannot read the backup key in {}", path.display()))?;
    let key = RecoveryKey::new(&text).with_context(|| {
        format!("{} is not a backup key: it has fewer than 32 characters", path.display())
    })?;
    if let Some(warning) = key.warning() {
        warn(format_args!("the backup key in {} {warning}", path.display()));
    }
    Ok(key)
}

/// Awaits work of this process, and shows its progress.
pub async fn with_progress<T>(
    activity: &str,
    progress: &backup_format::Progress,
    work: impl Future<Output = T>,
) -> T {
    let (line, mut work) = (StatusLine::start(), pin!(work));
    let mut told = None;
    loop {
        if let Ok(done) = tokio::time::timeout(REDRAW, &mut work).await {
            return done;
        }
        let outage = progress.patience.get().and_then(|patience| patience.activity().outage);
        if outage.is_some() && outage != told {
            outage.iter().for_each(|why| warn(format_args!("waiting for the bucket: {why}")));
            told = outage;
        }
        let total_bytes = Some(progress.total_bytes.load(Relaxed));
        line.show(&activity_text(
            activity,
            &Progress { done_bytes: progress.bytes.load(Relaxed), total_bytes },
        ));
    }
}

fn activity_text(activity: &str, progress: &Progress) -> String {
    if progress.done_bytes == 0 {
        activity.to_owned()
    } else {
        format!("{activity}: {}", progress_text(progress))
    }
}

/// Has the cluster's worker run an operation.
pub(super) async fn on_worker(
    server: &Server,
    activity: &str,
    operation: Operation,
) -> anyhow::Result<Outcome> {
    let request = VolumeBackupRequest::Run { id: Uuid::new_v4(), operation };
    let watch = Watch::start();
    watch.line.show(activity);
    let mut answer = ask(server, request.clone()).await?;
    while let VolumeBackupAnswer::Pending(progress) = answer {
        watch.line.show(&activity_text(activity, &progress));
        answer = watch.poll(async || ask_again(server, request.clone()).await).await??;
    }
    match answer {
        VolumeBackupAnswer::Finished { outcome } => Ok(outcome),
        _ => bail!(UNEXPECTED),
    }
}

/// Asks about work that has begun. The outer error may pass, as during a change of the leader. The inner one is final.
pub(super) async fn ask_again(
    server: &Server,
    request: VolumeBackupRequest,
) -> anyhow::Result<anyhow::Result<VolumeBackupAnswer>> {
    let body = exact::to_string(&AdminRequest::VolumeBackup(request))?;
    let response = server.send(Method::POST, &format!("{V1}admin"), body.into()).await?;
    let is_final = response.status().is_client_error();
    match text_of(response).await {
        Ok(text) => Ok(match admin_api::decode::answer(text.as_bytes()) {
            Ok(AdminAnswer::VolumeBackup(answer)) => Ok(answer),
            _ => Err(anyhow::anyhow!(UNEXPECTED)),
        }),
        Err(error) if is_final => Ok(Err(error)),
        Err(error) => Err(error),
    }
}
