//! `holdfast client upgrade`: another program goes on with the mounts of a running `up`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, bail};
use daemon::data_dir::{holder_socket, must_be_ours, reachable};
use holder::{HolderClient, HolderClientError, Role};

use crate::args::ClientWhat;
use crate::output::print_line;

/// Returns when the other program serves; an error if the old one does, or does again.
pub fn run(what: &ClientWhat) -> anyhow::Result<ExitCode> {
    let ClientWhat::Upgrade { data, binary } = what;
    must_be_ours(data)?;
    let program = find(binary.as_deref())?;
    let began = Instant::now();
    let client = HolderClient::connect(&reachable(holder_socket(data)), Role::Standby);
    let mut client = client.with_context(|| {
        format!(
            "no `holdfast up` keeps the mounts of {}; start it with `holdfast up --data {0}`",
            data.display()
        )
    })?;
    match client.replace(&program) {
        Ok(()) => {}
        Err(HolderClientError::Refused(why)) => bail!("{} does not take over: {why}", program.display()),
        Err(error) => return Err(error).context("ask the holder"),
    }
    let took = began.elapsed().as_secs_f64();
    print_line(format_args!("upgraded: {} serves (after {took:.2} s)", program.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// The program's path from the root on: the holder may have another working directory.
fn find(binary: Option<&Path>) -> anyhow::Result<PathBuf> {
    let path = match binary {
        Some(path) => std::path::absolute(path).context("find the program")?,
        None => std::env::current_exe().context("find this program")?,
    };
    if !path.is_file() {
        bail!("there is no program {}; give --binary the path of a `holdfast`", path.display());
    }
    Ok(path)
}
