//! The init process of a container (PID 1): it does nothing but start the holder again.
//!
//! If the holder were PID 1, its death would restart the container, with the kubelet's exponential backoff.

use std::ffi::OsString;
use std::process::{Child, Command, ExitCode};

use anyhow::Context;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, set_child_subreaper, wait};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::up::words;

/// Ends when a holder has ended by itself.
pub fn run() -> anyhow::Result<ExitCode> {
    process::close_files_on_exec();
    let mut signals =
        Signals::new([SIGCHLD, SIGHUP, SIGINT, SIGTERM]).context("cannot install signal handlers")?;
    // An engine whose holder was killed becomes a child of this process.
    let _ = set_child_subreaper(Pid::from_raw(1)); // without it another process reaps them
    let (mut holder, mut is_stopping) = (start()?, false);
    for signal in signals.forever() {
        if signal != SIGCHLD {
            is_stopping |= signal != SIGHUP;
            tell(&holder, signal);
            continue;
        }
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid.as_raw_nonzero().get() != holder.id() as i32 {
                continue;
            }
            if let Some(code) = status.exit_status() {
                return Ok(u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from));
            }
            tracing::warn!(
                pid = holder.id(),
                signal = status.terminating_signal(),
                "the holder was killed; starting a new one"
            );
            // Kubelet sends SIGTERM only once. The new holder inherits the mask, and unblocks the signal when it can handle it.
            process::block_signals();
            holder = start()?;
            process::unblock_signals();
            if is_stopping {
                tell(&holder, SIGTERM);
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn start() -> anyhow::Result<Child> {
    let program = std::env::current_exe().context("cannot locate the holdfast binary")?;
    let words = ["holder", "--begin=join"].map(OsString::from).into_iter().chain(words());
    Command::new(program).args(words).spawn().context("cannot start the holder")
}

/// Forwards a signal to the holder.
fn tell(holder: &Child, signal: i32) {
    let signal = [Signal::HUP, Signal::INT, Signal::TERM].into_iter().find(|one| one.as_raw() == signal);
    if let (Some(signal), Some(pid)) = (signal, Pid::from_raw(holder.id() as i32)) {
        let _ = kill_process(pid, signal);
    }
}
