//! `holdfast client abandon`: lets a pod end that alone holds mounts.
//!
//! Kubelet does not shorten the grace period of a container that it is already stopping, so deleting the pod again has no effect.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use daemon::data_dir::{holder_socket, socket_path};
use holder::{HolderClient, HolderClientError, Role};

use crate::confirm::Question;
use crate::output::print_line;

/// `run` is the directory of the holder's socket.
pub fn run(run: &Path, yes: bool) -> anyhow::Result<ExitCode> {
    let client =
        HolderClient::connect(&socket_path(holder_socket(run)), Role::Standby).with_context(|| {
            format!("no process holds mounts in {}; run this command in the terminating pod", run.display())
        })?;
    Question::new("Give up the mounts of this node? Writes that were not synced will be lost.")
        .required("give up the mounts")
        .ask(yes)?;
    match client.abandon() {
        Ok(()) => {}
        Err(HolderClientError::Refused(why)) => bail!("cannot give up the mounts: {why}"),
        Err(error) => return Err(error).context("cannot send the request to the holder"),
    }
    print_line(format_args!("abandoned the mounts of this node"))?;
    Ok(ExitCode::SUCCESS)
}
