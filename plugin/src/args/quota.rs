//! Arguments of `quota`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand};
use types::{ByteSize, SizeError, spelling};

/// Arguments of `quota`.
#[derive(Parser, Debug)]
#[command(mut_arg("data", |arg| arg.value_name("DATA").help(
    "Data directory of the server [default: the `holdfast up` whose mount contains DIR, or the only one]"
)))]
pub struct QuotaArgs {
    /// The server.
    #[command(flatten)]
    pub server: super::ServerArg,

    /// Work on this volume or NAMESPACE/CLAIM from outside a mount; DIR is then a path from its root.
    ///
    /// `--volume VOLUME` means the same. Without DIR, the command applies to the whole volume.
    ///
    /// The request goes to the standalone `holdfast up` or metadata leader that --data names, or else through the kubeconfig.
    #[arg(long = "in", value_name = "VOLUME", global = true)]
    pub within: Option<String>,

    /// The subcommand.
    #[command(subcommand)]
    pub what: QuotaWhat,
}

/// The subcommands of `quota`.
#[derive(Subcommand, Debug)]
pub enum QuotaWhat {
    /// Set the quota of a directory tree, a user, a group or the volume.
    ///
    /// Give at least one limit; a limit that you omit stays unchanged. Existing files count toward the
    /// quota, and are kept even if they exceed it. The command returns when they have been counted.
    ///
    /// The quota of a user or group applies to the whole volume. It can also have soft limits, which may be
    /// exceeded for a grace period.
    ///
    /// A limit on the volume that exceeds its size also grows the volume. In a cluster, that requires a
    /// certificate with the role `operator`; otherwise use `holdfast volume resize`.
    Set {
        /// The directory or volume.
        #[command(flatten)]
        of: QuotaOf,

        /// The user or group.
        #[command(flatten)]
        owner: OwnerArg,

        /// Maximum size, for example 10GiB, or `none` for no limit.
        #[arg(long, value_name = "SIZE", value_parser = bytes, required_unless_present_any = ["inodes", "soft_bytes", "soft_inodes", "grace"])]
        bytes: Option<Limit>,

        /// Maximum number of inodes (files, directories and so on), or `none` for no limit.
        #[arg(long, value_name = "N", value_parser = inodes)]
        inodes: Option<Limit>,

        /// Size that a user or group may exceed only for the grace period, or `none`.
        #[arg(long, value_name = "SIZE", value_parser = bytes, requires = "owner")]
        soft_bytes: Option<Limit>,

        /// Number of inodes that a user or group may exceed only for the grace period, or `none`.
        #[arg(long, value_name = "N", value_parser = inodes, requires = "owner")]
        soft_inodes: Option<Limit>,

        /// How long a user or group may grow above a soft limit, for example 12h. A new quota has 7d.
        #[arg(long, value_name = "DURATION", value_parser = grace, requires = "owner")]
        grace: Option<u64>,
    },
    /// Show the quota and usage of a directory, a user, a group or the volume.
    #[command(visible_alias = "show", alias = "describe")]
    Get {
        /// The directory or volume.
        #[command(flatten)]
        of: QuotaOf,

        /// The user or group.
        #[command(flatten)]
        owner: OwnerArg,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// List all quotas of a volume and their usage.
    List {
        /// Any directory in the mount; optional if only one volume is mounted.
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,

        /// List every user who has files or a quota. The volume must have a user or group quota.
        #[arg(long)]
        users: bool,

        /// List every group that has files or a quota. The volume must have a user or group quota.
        #[arg(long)]
        groups: bool,

        /// Print JSON instead of a table. Without --users or --groups, it covers only the volume and directories.
        #[arg(long)]
        json: bool,
    },
    /// Remove the quota of a directory, a user, a group or the volume.
    #[command(visible_alias = "delete")]
    Remove {
        /// The directory or volume.
        #[command(flatten)]
        of: QuotaOf,

        /// The user or group.
        #[command(flatten)]
        owner: OwnerArg,
    },
}

/// The directory or volume that a quota applies to.
#[derive(clap::Args, Debug)]
#[group(multiple = false)]
pub struct QuotaOf {
    /// A directory in the mount; the mount point selects the whole volume.
    #[arg(value_name = "DIR")]
    pub dir: Option<PathBuf>,

    /// Select the whole volume instead of DIR, if only one volume is mounted; with a name, the same as --in.
    #[arg(long, visible_alias = "whole-volume")]
    pub volume: bool,
}

impl QuotaArgs {
    /// Checks that the command names a directory or a volume. Clap cannot, because `--in` may precede the subcommand.
    pub fn check_usage(&self) -> Result<(), clap::Error> {
        let (QuotaWhat::Set { of, .. } | QuotaWhat::Get { of, .. } | QuotaWhat::Remove { of, .. }) =
            &self.what
        else {
            return Ok(());
        };
        if of.dir.is_some() || of.volume || self.within.is_some() {
            return Ok(());
        }
        Err(clap::Error::raw(
            ErrorKind::MissingRequiredArgument,
            "one of <DIR>, --volume and --in <VOLUME> is required\n",
        ))
    }
}

/// Turns `--volume NAME` into `--in NAME`, so that the flag takes a name as in all other commands.
///
/// The released `--volume` is a switch that excludes DIR, so no command line that was valid has a name after it.
pub(super) fn accept_volume_name(words: &mut [OsString]) {
    for at in 0..words.len() {
        let has_value = words.get(at + 1).is_some_and(|next| !next.as_encoded_bytes().starts_with(b"-"));
        let word = words[at].to_str().unwrap_or_default();
        words[at] = match word.strip_prefix("--volume=") {
            Some(name) => format!("--in={name}").into(),
            None if word == "--volume" && has_value => "--in".into(),
            None if word == "--" => return,
            None => continue,
        };
    }
}

/// The user or group that a quota applies to.
#[derive(clap::Args, Debug)]
#[group(id = "owner", multiple = false)]
pub struct OwnerArg {
    /// Select a user of the volume, by UID or by a name that this machine knows.
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,

    /// Select a group of the volume, by GID or by a name that this machine knows.
    #[arg(long, value_name = "GROUP")]
    pub group: Option<String>,
}

/// A quota limit; `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limit(pub Option<u64>);

fn bytes(text: &str) -> Result<Limit, SizeError> {
    ByteSize::parse_limit(text).map(Limit)
}

fn inodes(text: &str) -> Result<Limit, &'static str> {
    if spelling::is_unlimited(text) {
        return Ok(Limit(None));
    }
    let inodes = text.trim().parse::<u64>().ok().filter(|inodes| *inodes > 0);
    inodes.map(|inodes| Limit(Some(inodes))).ok_or("expected a whole number above 0, or none for no limit")
}

fn grace(text: &str) -> anyhow::Result<u64> {
    let seconds = spelling::retention(text)?;
    anyhow::ensure!(seconds <= 10 * 365 * 24 * 60 * 60, "expected at most 10 years");
    Ok(seconds)
}
