//! `holdfast cert`: the certificates with which the processes of a cluster authenticate each other.

mod rotation;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use identity::{Authority, Name, Role};
use local_server::runtime::on_this_thread;
use uuid::Uuid;

use crate::args::{CertWhat, RoleArg};
use crate::needs_holdfast;
use crate::output::print_line;
use crate::server::Server;

/// Runs a subcommand of `cert`.
pub fn run(what: &CertWhat) -> anyhow::Result<ExitCode> {
    match what {
        CertWhat::Status { server, json } => {
            on_this_thread()?.block_on(rotation::status(&Server::of(server)?, *json))?
        }
        CertWhat::RotateCa { server, wait } => {
            on_this_thread()?.block_on(rotation::rotate(&Server::of(server)?, *wait))?
        }
        CertWhat::Forget { server, node } => {
            on_this_thread()?.block_on(rotation::forget(&Server::of(server)?, node))?
        }
        CertWhat::Rejoin { .. } => return Err(needs_holdfast("cert rejoin")),
        CertWhat::CreateCa { dir, cluster } => {
            if dir.join("ca.key").exists() {
                bail!(
                    "cannot create a CA: {} already contains one; choose an empty directory",
                    dir.display()
                );
            }
            let cluster = cluster.unwrap_or_else(Uuid::new_v4);
            let authority = Authority::new(cluster).context("cannot create the CA")?;
            make(dir)?;
            authority.save(dir).with_context(|| format!("cannot write the CA to {}", dir.display()))?;
            print_line(format_args!(
                "created the CA of cluster {cluster}; keep {} safe: its key can issue certificates for \
                 the cluster",
                dir.display()
            ))?;
        }
        CertWhat::Create { dir, ca, role, node, days } => {
            let authority =
                Authority::load(ca).with_context(|| format!("cannot load the CA from {}", ca.display()))?;
            let name = Name { cluster: authority.cluster(), role: (*role).into(), node: node.clone() };
            let valid = Duration::from_secs(u64::from(*days) * 86_400);
            let issued = authority.issue(&name, valid).context("cannot issue the certificate")?;
            make(dir)?;
            issued.save(dir).with_context(|| format!("cannot write the certificate to {}", dir.display()))?;
            print_line(format_args!(
                "issued a certificate for {name}, valid for {days} days, in {}",
                dir.display()
            ))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Creates a directory that only its owner can access, because it contains private keys.
fn make(dir: &Path) -> anyhow::Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.with_context(|| format!("cannot create {}", dir.display()))
}

impl From<RoleArg> for Role {
    fn from(role: RoleArg) -> Role {
        match role {
            RoleArg::Metadata => Role::Metadata,
            RoleArg::Agent => Role::Agent,
            RoleArg::Client => Role::Client,
            RoleArg::Operator => Role::Operator,
            RoleArg::Replicator => Role::Replicator,
        }
    }
}
