//! `holdfast operator`: the commands of the pods that talk to the Kubernetes API server.

mod transport;

use std::path::Path;
use std::process::ExitCode;

use ::operator::{Settings, definitions, provisioner, uninstall_check};
use anyhow::{Context, ensure};
use clock::{Clock, SystemClock};
use daemon::data_dir::{Found, inspect};
use daemon::runtime::on_workers;
use daemon::signals::Signals;
use metadata::leftovers;
use types::Nanos;
use uuid::Uuid;

use crate::args::OperatorWhat;
use crate::output::{print, print_line};

/// The directories of a cluster's processes on a node.
const OF_CLUSTER: [&str; 3] = ["metadata", "agent", "client"];

/// Runs one of its commands.
pub fn run(what: &OperatorWhat) -> anyhow::Result<ExitCode> {
    match what {
        OperatorWhat::Run => on_workers()?.block_on(async {
            let mut signals = Signals::take()?;
            ::operator::run(Settings::from_env()?, &transport::Rpc, signals.next()).await
        })?,
        OperatorWhat::Claims { endpoint } => serve_claims(endpoint)?,
        OperatorWhat::Crds => print(definitions::yaml())?,
        OperatorWhat::ApplyCrds => on_workers()?.block_on(definitions::apply())?,
        OperatorWhat::MayUninstall => on_workers()?.block_on(uninstall_check::may_uninstall())?,
        OperatorWhat::Pv { .. } => return plugin::static_pv::run(what),
        OperatorWhat::Erase { cluster, dir, read_cache_dir } => {
            erase(*cluster, dir)?;
            read_cache_dir.as_deref().map_or(Ok(()), erase_read_cache)?;
        }
        OperatorWhat::EraseReplica { cluster, until, data, certs, backups, made_before, max_entry } => {
            ensure!(
                SystemClock::new().now().secs() <= *until,
                "nothing is erased, because the request has expired; if this repeats, correct the node's clock"
            );
            if let Some(data) = data {
                erase_replica(*cluster, data, certs.as_deref())?;
            }
            if let Some(dir) = backups {
                leftovers::erase_backups(*cluster, dir, Nanos::from_parts(*made_before, 0), *max_entry)?;
            }
        }
        OperatorWhat::Idle => {
            on_workers()?.block_on(async { anyhow::Ok(Signals::take()?.next().await) })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn namespace() -> anyhow::Result<String> {
    std::env::var("POD_NAMESPACE")
        .context("POD_NAMESPACE is not set; set it in the Deployment, as the Helm chart does")
}

/// Runs a CSI controller that provisions volumes through the Kubernetes API server.
fn serve_claims(endpoint: &Path) -> anyhow::Result<()> {
    let (run, runtime) = (std::env::temp_dir(), on_workers()?);
    let (provisioner, socket) =
        (runtime.block_on(provisioner::start(namespace()?))?, run.join("client.sock"));
    let listener =
        volume_api::bind(&socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
    volume_api::serve(listener, provisioner).context("cannot start the provisioner thread")?;
    csi_driver::run(csi_driver::Options { run, node: None, endpoint: Some(endpoint.to_owned()) })
}

/// Removes the cluster's data directories and certificates from `dir`, but not those of other clusters.
fn erase(cluster: Uuid, dir: &Path) -> anyhow::Result<()> {
    for name in directories(dir)? {
        let path = dir.join(&name);
        match inspect(&path)? {
            Found::Ours(identity) if identity.cluster != cluster => {
                print_line(format_args!(
                    "kept {}: it belongs to cluster {}",
                    path.display(),
                    identity.cluster
                ))?;
                continue;
            }
            Found::Ours(_) => remove(&path)?,
            Found::Blank => {}
        }
        remove(&dir.join("certs").join(&name))?;
        print_line(format_args!("erased {}", path.display()))?;
    }
    Ok(())
}

/// Removes the data directory that a metadata replica has left, and then its certificate.
fn erase_replica(cluster: Uuid, data: &Path, certs: Option<&Path>) -> anyhow::Result<()> {
    if !leftovers::erase_replica(cluster, data)? {
        return print_line(format_args!(
            "kept {}: it belongs to another cluster, has a disk file, or is from before a restore",
            data.display()
        ));
    }
    certs.map_or(Ok(()), remove)?;
    print_line(format_args!("erased {}", data.display()))
}

/// Removes a client's read cache from `dir`, which may contain other files.
fn erase_read_cache(dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(crate::read_cache::NAME);
    // Without capabilities, root cannot unlink the emptied directory if `dir` belongs to another user.
    let is_empty = || std::fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_none());
    remove(&path).or_else(|error| if is_empty() { Ok(()) } else { Err(error) })?;
    print_line(format_args!("erased {}", path.display()))
}

/// The names of the data directories in `dir`, including those of replaced metadata replicas.
fn directories(dir: &Path) -> anyhow::Result<Vec<String>> {
    let mut names = OF_CLUSTER.map(str::to_owned).to_vec();
    for entry in std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let name = entry.with_context(|| format!("cannot read {}", dir.display()))?.file_name();
        names.extend(name.into_string().ok().filter(|name| name.starts_with("metadata-")));
    }
    Ok(names)
}

/// Removes a directory if it exists.
fn remove(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}
