//! `holdfast backup mount`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use backup_format::{Patience, Repository};
use backup_mount::Scope;
use clock::SystemClock;
use daemon::signals::Signals;
use fuse_mount::ReadAccess;
use status::text::listed;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

use super::choice::choose_with;
use super::files::{open_repository, report_damage};
use super::source::Source;
use super::{report, warn};
use crate::args::BackupMountArgs;
use crate::output::print_line;
use crate::text::escaped;

/// A read fails with `EIO` once the bucket has failed for this long.
const OUTAGE_MAX: Duration = Duration::from_secs(120);

/// Serves the mount until it is unmounted, or a signal arrives.
pub(super) async fn run(source: &Source, args: &BackupMountArgs) -> anyhow::Result<()> {
    fuse_mount::check_mount_point(&args.dir)?;
    let (repository, target, scope, title) = choose_scope(source, args).await?;
    let patient = repository.clone().with_patience(Patience::new(Arc::new(SystemClock::new()), OUTAGE_MAX));
    let access = match (args.allow_other, args.ignore_permissions) {
        (true, _) => ReadAccess::Everyone,
        (_, true) => ReadAccess::OwnerUnchecked,
        _ => ReadAccess::Owner,
    };
    let warned = Arc::new(Notify::new());
    let notify = warned.clone();
    let on_warning = Box::new(move |text: String| {
        warn(text);
        notify.notify_one();
    });
    let mut mount = backup_mount::mount(patient, scope, &args.dir, access, on_warning).await?;
    let dir = escaped(&args.dir.to_string_lossy()).to_string();
    let serve = async {
        let mut signals = Signals::take()?;
        let mut hangup = pin!(hangup()?);
        print_line(format_args!("mounted {} on {dir}; press Ctrl-C to unmount", escaped(&title)))?;
        loop {
            // Each arm only waits, so dropping it loses nothing.
            tokio::select! {
                ended = mount.ended() => return ended.context("cannot serve the mount"),
                _ = signals.next() => return Ok(()),
                () = &mut hangup => return Ok(()),
                // A mount may last for days, and the next backup must not build on the damage that it has met.
                () = warned.notified() => report_damage(source, &target, &repository, None).await,
            }
        }
    };
    let served: anyhow::Result<()> = serve.await;
    mount.detach().with_context(|| format!("cannot unmount {dir}"))?;
    report_damage(source, &target, &repository, None).await;
    served
}

/// The backups, their target, what to mount of it, and its name for the user.
async fn choose_scope(
    source: &Source,
    args: &BackupMountArgs,
) -> anyhow::Result<(Repository, String, Scope, String)> {
    let Some(name) = &args.backup else {
        let target = only_target(source).await?;
        let repository = open_repository(source, &target, "mount").await?;
        let title = format!("the backups at {}", repository.store().location());
        return Ok((repository, target, Scope::Target, title));
    };
    let chosen = choose_with(source, name, args.volume.as_deref()).await?;
    let (volumes, id) = (chosen.volumes(args.volume.as_deref())?, &chosen.backup.id);
    let repository = open_repository(source, &chosen.backup.target, "mount").await?;
    let manifest = Box::new(repository.find(id).await?.1);
    let (scope, title) = match volumes[..] {
        [only] => {
            (Scope::Volume(manifest, only.name.clone()), format!("volume {} of backup {id}", only.name))
        }
        _ => (Scope::Backup(manifest), format!("the volumes of backup {id}")),
    };
    Ok((repository, chosen.backup.target.clone(), scope, title))
}

/// The target that the flags name, or else the cluster's only one. A bucket has no name.
async fn only_target(source: &Source) -> anyhow::Result<String> {
    let Source::Cluster { server, target: None } = source else {
        return Ok(source.target().unwrap_or_default());
    };
    let names = Vec::from_iter(report(server).await?.targets.into_iter().map(|target| target.spec.name));
    match names.as_slice() {
        [only] => Ok(only.clone()),
        [] => bail!("the cluster has no backup target; give --bucket and --backup-key"),
        _ => bail!("the cluster has several targets ({}); choose one with --target", listed(&names)),
    }
}

/// Resolves when the terminal is closed. Under `nohup` it never does, because a handler would undo that.
fn hangup() -> anyhow::Result<impl Future<Output = ()>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // The lowest bit is that of signal 1, SIGHUP.
    let handler = ignored.is_some_and(|mask| mask & 1 == 0).then(|| signal(SignalKind::hangup()));
    let handler = handler.transpose().context("cannot install a handler for SIGHUP")?;
    Ok(async move {
        match handler {
            Some(mut handler) => {
                handler.recv().await;
            }
            None => std::future::pending().await,
        }
    })
}
