//! `holdfast gateway smb`: runs Samba on mounted volumes.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Context;
use signal_hook::consts::{SIGINT, SIGTERM};
use smb_gateway::{Config, Samba};

use crate::args::SmbArgs;
use crate::output::print_line;

/// Serves until SIGINT or SIGTERM.
pub(super) fn run(args: &SmbArgs) -> anyhow::Result<ExitCode> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stop)).context("cannot handle signals")?;
    }
    let samba = Samba::start(Config {
        data: args.run.clone(),
        users: args.users.clone(),
        shares: args.share.clone(),
        networks: args.allow.iter().map(|network| network.0).collect(),
        listen: args.listen,
        is_read_only: args.read_only,
        options: args.option.clone(),
    })?;
    print_line(format_args!("ready: serving SMB on {}", samba.address()))?;
    samba.run(&stop)?;
    Ok(ExitCode::SUCCESS)
}
