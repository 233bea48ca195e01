//! `holdfast sync`: what sync(1) is for other filesystems.

use std::fs::File;
use std::process::ExitCode;

use anyhow::Context;

use crate::args::SyncArgs;

/// The error with which other filesystems reject the sync ioctl.
const ENOTTY: i32 = 25;

/// Returns when everything is durable that was written to the mount before.
pub fn run(args: &SyncArgs) -> anyhow::Result<ExitCode> {
    let name = args.dir.display();
    let dir = File::open(&args.dir).with_context(|| format!("cannot open {name}"))?;
    client::sync(&dir).map_err(|error| match error.raw_os_error() {
        Some(ENOTTY) => {
            anyhow::anyhow!("{name} is not in a Holdfast mount; use sync(1) for other filesystems")
        }
        _ => anyhow::Error::new(error).context(format!("cannot flush all data of {name}")),
    })?;
    Ok(ExitCode::SUCCESS)
}
