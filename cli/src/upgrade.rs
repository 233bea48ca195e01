//! `holdfast client upgrade`: hands the mounts of a running `up` to a new binary.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, bail};
use daemon::data_dir::{check_data_dir, holder_socket, socket_path};
use holder::{HolderClient, HolderClientError, Role};

use crate::output::print_line;

/// Returns when the new binary is serving. Fails if the old binary keeps or resumes serving.
pub fn run(data: &Path, binary: Option<&Path>) -> anyhow::Result<ExitCode> {
    check_data_dir(data)?;
    let program = find(binary)?;
    let began = Instant::now();
    let client = HolderClient::connect(&socket_path(holder_socket(data)), Role::Standby);
    let mut client = client.with_context(|| {
        format!(
            "no `holdfast up` is holding the mounts of {}; start it with `holdfast up --data {0}`",
            data.display()
        )
    })?;
    match client.replace(&program) {
        Ok(()) => {}
        Err(HolderClientError::Refused(why)) => bail!("cannot upgrade to {}: {why}", program.display()),
        Err(error) => return Err(error).context("cannot request the upgrade from the holder"),
    }
    let took = began.elapsed().as_secs_f64();
    print_line(format_args!("upgraded: {} is serving (took {took:.2} s)", program.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// The binary's absolute path, because the holder may have another working directory.
fn find(binary: Option<&Path>) -> anyhow::Result<PathBuf> {
    let path = match binary {
        Some(path) => std::path::absolute(path).context("cannot resolve the path of --binary")?,
        None => std::env::current_exe().context("cannot locate the holdfast binary")?,
    };
    if !path.is_file() {
        bail!(
            "{} does not exist or is not a file; set --binary to the path of a `holdfast` binary",
            path.display()
        );
    }
    Ok(path)
}
