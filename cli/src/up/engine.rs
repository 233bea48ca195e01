//! The engine process of `up`, which serves the mounts. If it dies, applications pause until the next engine resumes
//! its work (failover).

use std::net::TcpListener;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use client::holder_link::{Link, NO_MOUNT, Name};
use client::mounts::{is_closed, is_over};
use client::{unmount, volume_server};
use daemon::data_dir::{admin_socket, socket_path};
use daemon::routes::CHECKPOINT;
use daemon::runtime::on_workers;
use daemon::signals::Signals;
use daemon::stdout::notify;
use daemon::tuning::Tuning;
use daemon::{admin_client, http};
use tokio::sync::RwLockReadGuard;
use tokio::task::JoinHandle;

use crate::args::UpArgs;
use crate::up::last_flush;
use crate::up::pages::LivePages;
use crate::up::parts::Parts;

/// The timeout for the running engine's checkpoint before an upgrade.
const SETTLED_WITHIN: Duration = Duration::from_secs(1);

/// Serves the holder's mounts until a signal arrives or the last mount is unmounted, then flushes all buffered writes.
pub fn serve(args: &UpArgs) -> anyhow::Result<ExitCode> {
    let tuning = Tuning::from_env()?;
    // Before any other thread is started.
    process::ask_for_short_time_slices();
    process::exempt_from_dirty_throttling();
    let runtime = on_workers()?;
    runtime.block_on(checkpoint(&socket_path(admin_socket(&args.data))));
    let link = Link::to_holder(&args.holder_socket(), args.run.is_some())?;
    let done = runtime.block_on(serve_until_the_end(args, tuning, &link));
    let done = match done {
        // The previous engine died after its final flush, before it notified the holder.
        Err(error) if is_closed(&error) && !link.has_mounts() => {
            link.has_stored();
            link.closes();
            tracing::info!("the previous engine flushed all data before it died; stopping");
            Ok(())
        }
        // Keep the mount: unmounting would expose the underlying directory, and applications would write there.
        Err(error) if is_over(&error) => {
            link.closes();
            Err(error.context(
                "this node has lost its session on the volume, and the mount returns errors; restart \
                 `holdfast up` to mount it again",
            ))
        }
        done => done,
    };
    runtime.shutdown_background();
    link.end(done.as_ref().err().map(|error| format!("{error:#}")));
    done.map(|()| ExitCode::SUCCESS)
}

/// Asks the running engine for a checkpoint, so that this one has less to replay. The running engine is killed when
/// this one connects to the holder, and applications wait from then on.
async fn checkpoint(socket: &Path) {
    if !admin_client::is_served(socket).await {
        return;
    }
    let request = admin_client::post(socket, CHECKPOINT, String::new());
    match tokio::time::timeout(SETTLED_WITHIN, request).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!(
            error = format!("{error:#}"),
            "cannot checkpoint the running engine; the failover may take longer"
        ),
        Err(_) => tracing::warn!("the running engine is not responding; the failover may take longer"),
    }
}

async fn serve_until_the_end(args: &UpArgs, tuning: Tuning, link: &Arc<Link>) -> anyhow::Result<()> {
    let mut signals = Signals::take()?;
    let socket = socket_path(admin_socket(&args.data));
    let started = Instant::now();
    let starting = Parts::start(args, tuning, link);
    let parts = match args.is_client() && !link.has_served() {
        false => starting.await?,
        // The wait for the cluster is unbounded, so a signal may cancel it. No writes are buffered yet.
        true => tokio::select! {
            parts = starting => parts?,
            signal = signals.next() => bail!("stopped by {signal} before the cluster was reached"),
        },
    };
    let metrics = link.item(NO_MOUNT, Name::of_metrics()).map(TcpListener::from);
    let pages = Arc::new(LivePages::new(parts, Arc::clone(link)));
    let listening = args.run.as_deref().map_or(Ok(()), |run| volume_server::serve(run, Arc::clone(&pages)));
    let (served, servers) = match listening.and_then(|()| http::serve_all(&socket, metrics, pages.clone())) {
        Ok(mut servers) => {
            servers.push(tokio::spawn(Arc::clone(&pages).keep_reporting()));
            (until_the_end(&pages, link, &mut signals, started).await, servers)
        }
        // Applications are using the mounts, and the next engine may succeed.
        Err(error) if link.has_served() => return Err(error),
        Err(error) => (until_unmounted(&pages, &mut signals).await.and(Err(error)), Vec::new()),
    };
    link.closes();
    // Commands are served meanwhile: the flush may need one, such as a deletion that frees space.
    let mounts = running(&pages).await?.mounts.all();
    let flushed = last_flush::stop(&mounts).await;
    drop(mounts);
    servers.iter().for_each(JoinHandle::abort);
    let stopped = match flushed {
        Ok(flushed) => stop_parts(&pages, link, flushed).await,
        Err(abandoned) => Err(abandoned),
    };
    // The socket may not exist.
    let _ = std::fs::remove_file(&socket);
    served.and(stopped)
}

async fn stop_parts(pages: &LivePages, link: &Link, flushed: anyhow::Result<()>) -> anyhow::Result<()> {
    let Some(parts) = pages.take().await else { return flushed };
    let has_stored = || {
        if flushed.is_ok() {
            link.has_stored();
        }
    };
    let stopped = parts.stop(has_stored).await;
    flushed.and(stopped)
}

async fn until_the_end(
    pages: &LivePages,
    link: &Arc<Link>,
    signals: &mut Signals,
    started: Instant,
) -> anyhow::Result<()> {
    link.ready()?;
    if link.is_awaited() {
        notify(&running(pages).await?.greeting(started.elapsed()).await?);
        daemon::stdout::notify_systemd();
        link.greeted()?;
    }
    loop {
        let parts = running(pages).await?;
        // Each arm waits for something that stays true, so dropping the others loses nothing.
        let ended = tokio::select! {
            signal = signals.next() => {
                tracing::info!(signal, "stopping");
                break;
            }
            ended = parts.mounts.ended() => ended,
            why = parts.failed() => {
                // Keep the mounts: applications would mistake the empty underlying directories for their data.
                tracing::error!("{why}; the mounts stay in place and return errors until they are served again");
                return Err(anyhow!(why));
            }
        };
        let ((number, is_last), mounts) = (ended, Arc::clone(&parts.mounts));
        if is_last && !link.is_driven() {
            tracing::info!("the last mount was unmounted; stopping");
            return Ok(());
        }
        tokio::spawn(async move { mounts.let_go(number).await });
    }
    if link.has_driven() {
        hand_over(pages).await?;
    }
    until_unmounted(pages, signals).await
}

/// Flushes and exits without unmounting: the mounts belong to the CSI driver, and the next engine resumes them.
async fn hand_over(pages: &LivePages) -> anyhow::Result<()> {
    let parts = running(pages).await?;
    parts.mounts.flush().await;
    if let Some(backend) = &parts.backend
        && let Err(error) = backend.service.sync().await
    {
        tracing::warn!(%error, "cannot sync the metadata; the next engine may take longer to start");
    }
    tracing::info!("flush finished; leaving the mounts for the next engine");
    std::process::exit(0);
}

async fn until_unmounted(pages: &LivePages, signals: &mut Signals) -> anyhow::Result<()> {
    let parts = running(pages).await?;
    last_flush::wait_for_resumes(&parts.mounts).await;
    let (mut all, deadline) = (Ok(()), tokio::time::Instant::now() + unmount::PATIENCE);
    for one in parts.mounts.all() {
        all = all.and(unmount::unmount(&one.mount, signals, deadline).await);
    }
    all
}

async fn running(pages: &LivePages) -> anyhow::Result<RwLockReadGuard<'_, Parts>> {
    pages.parts().await.context("the engine is shutting down")
}
