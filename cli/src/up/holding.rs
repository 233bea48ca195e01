//! The holder process of `up`, which keeps the mounts open. It does as little as possible, so that it is unlikely to
//! crash.

use std::ffi::OsString;
use std::io;
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use client::holder_link::Name;
use daemon::data_dir::{DataDir, admin_socket, holder_socket, is_in_use, is_ours, socket_path};
use daemon::startup::bind_metrics;
use daemon::stdout::notify;
use holder::{Ended, FdStore, HolderClient, HolderClientError, Options, Role, Start};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::args::{Begin, HolderArgs};
use crate::up::{validate, words};

/// How long to wait for an orphaned engine to connect.
const PATIENCE: Duration = Duration::from_secs(10);

/// How soon a standby stands in for a holder that is dead.
const SECOND_WITHIN: Duration = Duration::from_secs(1);

/// How often the current holder is asked for its mounts.
const LOOK: Duration = Duration::from_millis(20);

/// Holds the mounts until the engine reports that it has finished.
pub fn hold(args: &HolderArgs) -> anyhow::Result<ExitCode> {
    let (stopped, upgrade) = signals()?;
    let (mut start, mut items) = match args.begin {
        Begin::Mount => first(args)?,
        Begin::Adopt => (Start::Adopt(PATIENCE), Vec::new()),
        Begin::Left => (
            Start::Resume(
                HolderClient::left().context("cannot recover the previous holder's file descriptors")?,
            ),
            Vec::new(),
        ),
        Begin::Join => join(args)?,
    };
    if let (Start::Resume(kept), true) = (&start, args.up.run.is_none() && args.up.protects_mount_points()) {
        // Release 0.4 may have made these mounts.
        kept.mounts().for_each(|mount| fuse_mount::protect_below(&mount.place.dir));
    }
    let mut program = std::env::current_exe().context("cannot locate the holdfast binary")?;
    loop {
        let mut arguments = vec!["engine".into()];
        arguments.extend(words());
        let options = Options {
            program,
            arguments,
            socket: args.up.holder_socket(),
            start,
            items,
            hands_over: args.up.run.is_some(),
            renews: true,
            upgrade: Arc::clone(&upgrade),
            adopted: || notify("ready: a new holder has adopted the running engine"),
        };
        match holder::hold(options, stopped.as_fd()).context("cannot hold the mounts")? {
            Ended::Done | Ended::Succeeded | Ended::HandedOver => return Ok(ExitCode::SUCCESS),
            // The engine has said why.
            Ended::Failed(_) => return Ok(ExitCode::FAILURE),
            Ended::GivenUp => {
                bail!("stopped while no engine was serving; unflushed writes are lost")
            }
            Ended::Renews(newer, kept) => {
                // Upgrade with exec, because the parent supervises this PID.
                process::block_signals();
                // A pending signal would be lost in the exec, so handle it first.
                if !is_told(&stopped) {
                    let error = renew(&newer, &kept);
                    tracing::error!(program = %newer.display(), %error, "cannot upgrade the holder; it continues with the old binary");
                }
                process::unblock_signals();
                (program, start, items) = (newer, Start::Resume(kept), Vec::new());
            }
        }
    }
}

/// Replaces this process with the engine's binary. Returns only on error.
fn renew(program: &Path, kept: &FdStore) -> io::Error {
    let words: Vec<OsString> =
        ["holder", "--begin=left"].map(OsString::from).into_iter().chain(words()).collect();
    match kept.leave() {
        Ok(left) => process::exec(program, words.iter().map(OsString::as_os_str), &left),
        Err(error) => error,
    }
}

/// Whether a signal is pending.
fn is_told(stopped: &UnixStream) -> bool {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(stopped, PollFlags::IN)], Some(&at_once)).is_ok_and(|told| told > 0)
}

/// The start of a holder that takes over a driver's mounts: from a standby holder, an older holder, or an engine
/// without one.
fn join(args: &HolderArgs) -> anyhow::Result<(Start, Vec<(holder::Name, OwnedFd)>)> {
    let (socket, data, began) = (args.up.holder_socket(), &args.up.data, Instant::now());
    lead_to(&socket, data)?;
    loop {
        match succeed(&socket) {
            Ok(kept) => {
                let metrics = match args.up.metrics_address().map(bind_metrics).transpose() {
                    // The previous holder ran in this network namespace. Its socket was handed over with the mounts and
                    // is reused.
                    Err(error) if has_port_taken(&error) => None,
                    metrics => metrics?,
                };
                return Ok((Start::Resume(kept), metrics.map(of_metrics).into_iter().collect()));
            }
            Err(_) if !is_in_use(data) => return first(args),
            Err(why) => tracing::debug!(%why, "no process is offering the mounts yet"),
        }
        // A standby is quicker than this.
        if began.elapsed() > SECOND_WITHIN && UnixStream::connect(socket_path(admin_socket(data))).is_ok() {
            return Ok((Start::Adopt(PATIENCE), Vec::new()));
        }
        if began.elapsed() > PATIENCE {
            bail!(
                "{} is in use by a process that does not hand it over; stop that process first",
                data.display()
            );
        }
        std::thread::sleep(LOOK);
    }
}

fn has_port_taken(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<io::Error>();
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::AddrInUse)
}

fn succeed(socket: &Path) -> Result<FdStore, HolderClientError> {
    let mut client = HolderClient::connect(socket, Role::Standby)?;
    let kept = client.take()?;
    client.succeed(kept)
}

/// Commands look for the holder's socket in the data directory.
fn lead_to(socket: &Path, data: &Path) -> anyhow::Result<()> {
    let link = holder_socket(data);
    // A directory that is not ours yet has to be empty.
    if is_ours(data) && link != socket {
        let _ = std::fs::remove_file(&link); // there may be none
        std::os::unix::fs::symlink(socket, &link)
            .with_context(|| format!("cannot create {}", link.display()))?;
    }
    Ok(())
}

fn of_metrics(listener: TcpListener) -> (holder::Name, OwnedFd) {
    (Name::of_metrics(), listener.into())
}

/// The first start of a holder: there is nothing to take over.
fn first(args: &HolderArgs) -> anyhow::Result<(Start, Vec<(holder::Name, OwnedFd)>)> {
    let plan = validate::plan(&args.up)?;
    let dir = match plan.dir {
        Some(dir) => dir,
        None => DataDir::create(&plan.data, new_node()?)?,
    };
    let metrics = plan.metrics.map(of_metrics);
    let lock = dir.into_lock();
    let mut has_dead = false;
    for mount in &plan.mounts {
        // Validation has rejected every mount except a dead one of ours, so listing any other directory cannot block on FUSE.
        if fuse_mount::is_dead(&mount.dir) {
            has_dead = true;
        } else {
            warn_if_not_empty(&mount.dir);
        }
    }
    let replaced =
        has_dead.then(|| Ok::<_, io::Error>((Name::of_replaced(), lock.try_clone()?))).transpose()?;
    let items = [(Name::of_lock(), lock)].into_iter().chain(metrics).chain(replaced).collect();
    Ok((Start::Mount(plan.mounts), items))
}

/// Warns that a mount will hide the contents of `dir`. A directory that cannot be listed causes no warning.
fn warn_if_not_empty(dir: &Path) {
    if std::fs::read_dir(dir).is_ok_and(|mut entries| matches!(entries.next(), Some(Ok(_)))) {
        tracing::warn!(
            dir = %dir.display(),
            "the mount directory is not empty; its contents will be hidden while the volume is mounted"
        );
    }
}

/// Returns a socket that becomes readable on a signal, and a flag that is set if the signal requests an upgrade, not a stop.
fn signals() -> anyhow::Result<(UnixStream, Arc<AtomicBool>)> {
    let (stopped, told) = UnixStream::pair().context("cannot create a socket pair")?;
    stopped.set_nonblocking(true).context("cannot make the signal socket non-blocking")?;
    let upgrade = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(SIGHUP, Arc::clone(&upgrade))
        .context("cannot install a handler for SIGHUP")?;
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        let told = told.try_clone().context("cannot duplicate the signal socket")?;
        signal_hook::low_level::pipe::register(signal, told).context("cannot install signal handlers")?;
    }
    process::unblock_signals();
    Ok((stopped, upgrade))
}

fn new_node() -> anyhow::Result<u64> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).context("cannot generate a random node ID")?;
    Ok(u64::from_le_bytes(bytes))
}
