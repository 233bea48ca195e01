//! Arguments of `gateway`: those that all protocols share, and one module for each protocol.

mod nfs;
mod nfs_data;
mod s3;
mod smb;

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use identity::GATEWAY_SUFFIX;
use namespace::{VOLUME_NAME_MAX, is_volume_name};
use status::token::Secret;

pub use self::nfs::{NfsArgs, NfsClientArgs};
pub use self::nfs_data::NfsDataArgs;
pub use self::s3::S3Args;
pub use self::smb::SmbArgs;
use super::ClusterArgs;
use super::parse::address;

/// Arguments of `gateway`.
#[derive(Parser, Debug)]
pub struct GatewayArgs {
    /// The protocol.
    #[command(subcommand)]
    pub what: GatewayWhat,
}

/// The subcommands of `gateway`.
#[derive(Subcommand, Debug)]
pub enum GatewayWhat {
    /// Serve volumes as S3 buckets.
    ///
    /// An object is a file, and its key is the file's path. Any number of gateways can serve the same buckets.
    S3(Exporting<S3Args>),
    /// Serve volumes over NFS 3 and 4.1.
    ///
    /// One process is active for each gateway name. A newer one stops the older one and inherits its locks.
    Nfs(Exporting<NfsArgs>),
    /// Run a pNFS data server, through which the clients of an NFS gateway read and write.
    NfsData(Exporting<NfsDataArgs>),
    /// Serve mounted volumes over SMB 3, with this machine's Samba.
    Smb(SmbArgs),
}

/// The shared flags together with those of one protocol.
#[derive(clap::Args, Debug)]
pub struct Exporting<P: clap::Args> {
    /// The shared flags.
    #[command(flatten)]
    pub common: CommonGatewayArgs,

    /// The protocol's flags.
    #[command(flatten)]
    pub protocol: P,
}

/// What a gateway exports, and how it reaches the volumes.
#[derive(clap::Args, Debug)]
#[command(mut_arg("metadata", |arg| arg.required(false).requires("certs")))]
#[command(mut_arg("certs", |arg| arg.required(false).requires("metadata")))]
pub struct CommonGatewayArgs {
    /// Export this volume; can be repeated.
    ///
    /// EXPORT is the name of the bucket or of the NFS directory, and defaults to the volume's name. The volume
    /// must exist, and all of its mounts must be shared.
    #[arg(long = "volume", value_name = "[EXPORT=]VOLUME", required = true, value_parser = export)]
    pub volumes: Vec<ExportArg>,

    /// Refuse every change.
    #[arg(long)]
    pub read_only: bool,

    /// Data directory of `holdfast up --shared` on this machine or, with --join, of this gateway.
    #[arg(long, value_name = "DIR", required_unless_present = "metadata", conflicts_with = "metadata")]
    pub data: Option<PathBuf>,

    /// Join a cluster with a token for the role client, or with a file that contains one.
    ///
    /// Only the first start needs this flag.
    #[arg(long, value_name = "TOKEN_OR_FILE", value_parser = super::token::secret, conflicts_with = "metadata")]
    pub join: Option<Secret>,

    /// The cluster, for a gateway that has a certificate.
    #[command(flatten)]
    pub cluster: Option<ClusterArgs>,

    /// Name of this gateway [default: the protocol].
    ///
    /// The cluster lists the gateway as the node NAME.gateway. With --certs, the certificate must have such a
    /// node name.
    #[arg(long = "name", value_name = "NAME", value_parser = node)]
    pub node: Option<String>,

    /// Read the master keys of encrypted volumes from PATH; can be repeated.
    ///
    /// PATH is a key file as for `holdfast up`, or a directory with one file for each version. With VOLUME=,
    /// it applies only to that volume. Each volume to which it applies must be encrypted.
    #[arg(long = "key-file", value_name = "[VOLUME=]PATH", value_parser = key_source)]
    pub key_files: Vec<KeySource>,

    /// Volumes that do not use those keys.
    #[command(flatten)]
    pub unencrypted: super::up::UnencryptedArgs,

    /// Start if at least one volume can be opened, and restart when another one becomes available.
    #[arg(long)]
    pub allow_missing_volumes: bool,

    /// Serve /metrics, /healthz and /readyz on this address, for example 127.0.0.1:7490.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub metrics: Option<SocketAddr>,

    /// The read cache.
    #[command(flatten)]
    pub reads: super::ReadCacheArgs,

    /// The threads and the memory.
    #[command(flatten)]
    pub sizing: super::SizingArgs,
}

/// A volume and the name under which it is exported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExportArg {
    /// The name that clients use.
    pub name: String,
    /// The volume.
    pub volume: String,
}

/// Where master keys are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeySource {
    /// The volume that they are for, or `None` for all others.
    pub volume: Option<String>,
    /// A key file, or a directory with one file for each version.
    pub path: PathBuf,
}

fn export(text: &str) -> Result<ExportArg, String> {
    let (name, volume) = text.split_once('=').unwrap_or((text, text));
    match is_volume_name(name.as_bytes()) && is_volume_name(volume.as_bytes()) {
        true => Ok(ExportArg { name: name.to_owned(), volume: volume.to_owned() }),
        false => {
            Err(format!("a name must consist of 1 to {VOLUME_NAME_MAX} characters from a to z, 0 to 9 and -"))
        }
    }
}

fn key_source(text: &str) -> Result<KeySource, String> {
    Ok(match text.split_once('=').filter(|(volume, _)| is_volume_name(volume.as_bytes())) {
        Some((volume, path)) => KeySource { volume: Some(volume.to_owned()), path: path.into() },
        None => KeySource { volume: None, path: text.into() },
    })
}

/// The node name of a gateway.
fn node(name: &str) -> Result<String, String> {
    let node = format!("{}{GATEWAY_SUFFIX}", name.strip_suffix(GATEWAY_SUFFIX).unwrap_or(name));
    identity::check_node(&node).map(|()| node).map_err(|why| why.to_string())
}
