//! Arguments of `replicator`, `site` and `replication`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use status::replication::RPO_SECONDS;
use types::spelling;

use super::job::rate;
use super::parse::{address, host_and_port};
use super::{ClusterArgs, JoinArgs, Rate, ServerArg};

/// Arguments of `replicator`.
#[derive(Parser, Debug)]
// A replicator that joins by token needs neither flag.
#[command(mut_arg("metadata", |arg| arg.required(false).requires("certs").conflicts_with("join")))]
#[command(mut_arg("certs", |arg| arg.required(false).requires("metadata").requires("listen")))]
pub struct ReplicatorArgs {
    /// Directory for this process's identity and admin socket; created if missing. It holds no replication state.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// The cluster, unless the replicator joins by token.
    #[command(flatten)]
    pub cluster: Option<ClusterArgs>,

    /// The token with which to join.
    #[command(flatten)]
    pub joining: JoinArgs,

    /// IP address and port on which to serve other sites.
    ///
    /// Required with --certs.
    ///
    /// [default: port 7402 on the address from which this machine reaches the cluster]
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub listen: Option<SocketAddr>,

    /// File with this site's master keys, as for `holdfast up`; needed for encrypted volumes.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,

    /// Serve /metrics, /healthz and /readyz on this address, for example 127.0.0.1:7490.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub metrics: Option<SocketAddr>,

    /// The threads and the memory.
    #[command(flatten)]
    pub sizing: super::SizingArgs,
}

/// Arguments of `site`.
#[derive(Parser, Debug)]
pub struct SiteArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: SiteWhat,
}

/// The subcommands of `site`.
#[derive(Subcommand, Debug)]
pub enum SiteWhat {
    /// Print this cluster's ID, address and CA certificates, for `site add` at another site.
    ///
    /// The output contains no secret.
    Export {
        /// Where the other site reaches this cluster's replicator [default: its --listen address].
        #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
        address: Option<String>,
    },
    /// Trust another site for replication, or update its address and CA certificates.
    #[command(visible_alias = "create")]
    Add {
        /// Name for the other site.
        name: String,

        /// Output of `site export` at the other site, or - for standard input.
        file: PathBuf,
    },
    /// Change the address or the bandwidth limit of a site.
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
    Set {
        /// Name of the site.
        name: String,

        /// Address of its replicator.
        #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, group = "settings")]
        address: Option<String>,

        /// Bytes per second in each direction, for example 10MiB, or `none` for no limit.
        #[arg(long, value_name = "RATE", value_parser = rate, group = "settings")]
        bandwidth_limit: Option<Rate>,
    },
    /// List the other sites and the state of their links.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show one site and the state of its link.
    #[command(alias = "describe")]
    Show {
        /// Name of the site.
        name: String,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Stop trusting a site. Delete its replications first.
    #[command(visible_alias = "delete")]
    Remove {
        /// Name of the site.
        name: String,
    },
}

/// Arguments of `replication`.
#[derive(Parser, Debug)]
pub struct ReplicationArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: ReplicationWhat,
}

/// The subcommands of `replication`.
#[derive(Subcommand, Debug)]
pub enum ReplicationWhat {
    /// Create this site's half of a replication. Data flows once both sites have created theirs.
    Create {
        /// Name of the replication, the same at both sites.
        name: String,

        /// This site's volumes. A secondary's must be empty. Several are paired with the other site's by name, in any order;
        /// write VOLUME=PAIR to pair one under another name.
        #[arg(value_name = "VOLUME", required = true)]
        volumes: Vec<String>,

        /// The other site, from `holdfast site list`.
        #[arg(long)]
        site: String,

        /// This site's role.
        #[arg(long, ignore_case = true)]
        role: SiteRoleArg,

        /// Recovery point objective: how far the other site may fall behind, from 30s to 7d.
        #[arg(long, alias = "rpo-seconds", value_name = "DURATION", default_value = "5m", value_parser = rpo)]
        rpo: u64,
    },
    /// Show the role, state and lag of replications.
    #[command(visible_aliases = ["list", "show"], alias = "describe")]
    Status {
        /// Name of the replication [default: all].
        name: Option<String>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Change the recovery point objective at this site.
    Set {
        /// Name of the replication.
        name: String,

        /// How far the other site may fall behind, from 30s to 7d.
        #[arg(long, alias = "rpo-seconds", value_name = "DURATION", value_parser = rpo)]
        rpo: u64,
    },
    /// Stop the transfers of a replication.
    Pause(Named),
    /// Continue a paused replication.
    Resume(Named),
    /// Send this site's changes now, and wait until the other site has them.
    Sync(Named),
    /// Compare the files of both sites.
    ///
    /// Each site reads all its data, and only checksums cross the link. Changes that are still being replicated are ignored. The
    /// exit code is 1 if the sites differ.
    Verify(Named),
    /// Make the primary a secondary, and wait until the other site has all its data.
    ///
    /// Unmount the volumes first.
    Demote(Named),
    /// Make the secondary the primary, so that its volumes can be mounted.
    Promote {
        /// Name of the replication.
        name: String,

        /// Promote even if the other site was not demoted. Changes that have not arrived will be missing.
        #[arg(long)]
        force: bool,

        /// With --force, do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// After a split brain, keep this site's state as a snapshot and follow the other site.
    ///
    /// Unmount the volumes first. A two-way replication is instead resynced at both sites, which then merge all files.
    Resync(Named),
    /// End a replication at this site. Its volumes keep their data and can be mounted.
    ///
    /// Replicating these volumes again takes a full transfer.
    Delete {
        /// Name of the replication.
        name: String,

        /// Do not ask for confirmation; required if standard input is not a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// The only argument of several subcommands.
#[derive(clap::Args, Debug)]
pub struct Named {
    /// Name of the replication.
    pub name: String,
}

/// A site's part in a replication.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum SiteRoleArg {
    /// One-way replication: applications write at this site.
    Primary,
    /// One-way replication: this site receives the primary's snapshots.
    Secondary,
    /// Two-way replication: this site sends its changes first.
    Arbiter,
    /// Two-way replication: this site is the arbiter's partner.
    Member,
}

fn rpo(text: &str) -> Result<u64, &'static str> {
    spelling::seconds(text)
        .filter(|seconds| RPO_SECONDS.contains(seconds))
        .ok_or("expected 30s to 7d, for example 5m")
}
