//! `holdfast gateway`: the life of a gateway process, around the server of its protocol.
//!
//! A process that has lost a session executes itself again. Clients see a restart of the server, which their protocols handle.

mod exports;
mod nfs;
mod nfs_data;
mod pages;
mod s3;
mod smb;
mod source;

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::pin::Pin;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use daemon::signals::Signals;
use daemon::stdout::notify;
use futures_util::FutureExt;
use gateway::{Ended, Gateway};
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::exports::Exports;
use self::pages::Pages;
use self::source::Source;
use crate::args::{CommonGatewayArgs, Exporting, GatewayWhat};

/// How long a stop waits for open requests, and then for the flush. Kubernetes kills a pod after 30 s.
const DRAIN_MAX: Duration = Duration::from_secs(5);
const FLUSH_MAX: Duration = Duration::from_secs(20);

/// Resolves when a server is to stop.
type Stop = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Says whether a running server accepts requests.
type Readiness = Arc<dyn Fn() -> bool + Send + Sync>;

/// The server of a protocol, with its socket bound.
struct Server {
    address: SocketAddr,
    run: Pin<Box<dyn Future<Output = ()> + Send>>,
    readiness: Readiness,
}

impl Server {
    /// `run` serves until its [`Stop`] resolves.
    fn new(address: SocketAddr, run: impl Future<Output = ()> + Send + 'static) -> Server {
        Server { address, run: Box::pin(run), readiness: Arc::new(|| true) }
    }
}

/// What the process needs to know about a protocol.
#[derive(Clone, Copy)]
struct Protocol {
    name: &'static str,
    /// See [`gateway::Options::fails_over`].
    fails_over: bool,
}

/// What follows when the server has stopped.
enum Next {
    Exit,
    Restart(&'static str),
    GiveWay,
}

/// Runs a gateway until SIGINT or SIGTERM.
pub fn run(what: &GatewayWhat) -> anyhow::Result<ExitCode> {
    match what {
        GatewayWhat::S3(args) => run_with(Protocol { name: "s3", fails_over: false }, args, s3::start),
        GatewayWhat::Nfs(args) => {
            nfs::check_addresses(&args.protocol)?;
            run_with(Protocol { name: "nfs", fails_over: true }, args, nfs::start)
        }
        GatewayWhat::NfsData(args) => {
            run_with(Protocol { name: "nfs-data", fails_over: false }, args, nfs_data::start)
        }
        GatewayWhat::Smb(args) => smb::run(args),
    }
}

fn run_with<P: clap::Args>(
    protocol: Protocol,
    args: &Exporting<P>,
    start: impl AsyncFnOnce(&P, Arc<Gateway>, Stop) -> anyhow::Result<Server>,
) -> anyhow::Result<ExitCode> {
    exports::check_distinct(&args.common.volumes)?;
    exports::check_key_names(&args.common.volumes, &args.common.key_files)?;
    let source = Source::prepare(&args.common, protocol)?;
    let start = async |gateway, stop| start(&args.protocol, gateway, stop).await;
    daemon::startup::run(serve(protocol, &args.common, &source, start)).map(|()| ExitCode::SUCCESS)
}

async fn serve(
    protocol: Protocol,
    args: &CommonGatewayArgs,
    source: &Source,
    start: impl AsyncFnOnce(Arc<Gateway>, Stop) -> anyhow::Result<Server>,
) -> anyhow::Result<()> {
    let (mut signals, pages) = (Signals::take()?, Pages::start(args)?);
    let exports = tokio::select! {
        exports = Exports::open(protocol, args, source) => exports?,
        signal = signals.next() => bail!("stopped by {signal} before the volumes were open"),
    };
    let (gateway, (stop, stopped)) = (exports.gateway(), oneshot::channel::<()>());
    let Server { address, run, readiness } =
        match start(Arc::clone(&gateway), Box::pin(stopped.map(drop))).await {
            Ok(server) => server,
            Err(error) => return exports.close().await.and(Err(error)),
        };
    let server = tokio::spawn(run);
    pages.show(Some((&exports, readiness)));
    let names: Vec<&str> = gateway.volumes().iter().map(gateway::Volume::name).collect();
    notify(&format!("ready: serving {} over {} on {address}", names.join(", "), protocol.name));

    let next = tokio::select! {
        signal = signals.next() => {
            tracing::info!(signal, "stopping");
            Next::Exit
        }
        ended = gateway.ended() => match ended {
            Ended::Superseded => Next::GiveWay,
            Ended::SessionLost => Next::Restart("a session was fenced or evicted"),
        },
        () = exports.maintain() => Next::Restart("another volume has become available"),
    };
    pages.show(None);
    if let Next::GiveWay = next {
        source.give_up_certificate();
        bail!(
            "a newer process of gateway {} has taken over; to run both, give each its own name",
            gateway.name()
        );
    }
    drop(stop);
    let _ = timeout(DRAIN_MAX, server).await;
    let closed = timeout(FLUSH_MAX, exports.close()).await;
    match next {
        Next::Restart(why) => restart(why),
        _ => closed.ok().context(
            "cannot flush: the cluster does not respond; clients will resend their uncommitted writes",
        )?,
    }
}

/// Replaces this process by a new one with the same arguments.
fn restart(why: &str) -> anyhow::Result<()> {
    tracing::warn!("{why}; restarting");
    // An upgrade may have replaced the file.
    let program =
        std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    Err(Command::new(program).args(std::env::args_os().skip(1)).exec()).context("cannot restart")
}
