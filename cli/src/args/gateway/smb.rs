//! The arguments of `holdfast gateway smb`.

use std::net::SocketAddr;
use std::path::PathBuf;

use gateway::Network;
use smb_gateway::{SambaOption, Share};

/// Arguments of `gateway smb`.
#[derive(clap::Args, Debug)]
pub struct SmbArgs {
    /// Export a directory of a mounted volume under this name. Can be repeated.
    #[arg(long, value_name = "NAME=DIR", required = true)]
    pub share: Vec<Share>,
    /// JSON file with the users, their passwords and their shares. Changes take effect within seconds.
    #[arg(long, value_name = "FILE")]
    pub users: PathBuf,
    /// Serve clients in this network, such as 10.0.0.0/24. Can be repeated.
    #[arg(long, value_name = "CIDR", required = true)]
    pub allow: Vec<Network>,
    /// The TCP address; 0.0.0.0 includes IPv6.
    #[arg(long, value_name = "ADDR", default_value = "0.0.0.0:445")]
    pub listen: SocketAddr,
    /// Refuse all changes.
    #[arg(long)]
    pub read_only: bool,
    /// Set an option of smb.conf for all shares, such as "hide dot files=no". Can be repeated.
    ///
    /// Options that could weaken access control or consistency with pods are refused.
    #[arg(long, value_name = "NAME=VALUE")]
    pub option: Vec<SambaOption>,
    /// Local directory for Samba's configuration and databases; created if missing. It need not survive a restart.
    #[arg(long, value_name = "DIR", default_value = "/run/holdfast-smb")]
    pub run: PathBuf,
}
