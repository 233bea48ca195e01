//! Arguments of `quota`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use types::{ByteSize, spelling};

/// Arguments of `quota`.
#[derive(Parser, Debug)]
pub struct QuotaArgs {
    /// Data directory of the running `holdfast up`.
    ///
    /// [default: the process whose mount contains DIR, or the only one that is running]
    #[arg(long, value_name = "DATA", global = true)]
    pub data: Option<PathBuf>,

    /// The subcommand.
    #[command(subcommand)]
    pub what: QuotaWhat,
}

/// The subcommands of `quota`.
#[derive(Subcommand, Debug)]
pub enum QuotaWhat {
    /// Set the quota of a directory tree or of the volume.
    ///
    /// Give --bytes, --inodes or both; a limit that you omit stays unchanged. Existing files count toward the
    /// quota, and are kept even if they exceed it. The command returns when they have been counted.
    ///
    /// A limit on the volume that exceeds its size also grows the volume. In a cluster, that requires a
    /// certificate with the role `operator`; otherwise use `holdfast volume resize`.
    Set {
        /// The directory or volume.
        #[command(flatten)]
        of: QuotaOf,

        /// Maximum size, for example 10GiB, or `none` for no limit.
        #[arg(long, value_name = "SIZE", value_parser = bytes, required_unless_present = "inodes")]
        bytes: Option<Limit>,

        /// Maximum number of inodes (files, directories and so on), or `none` for no limit.
        #[arg(long, value_name = "N", value_parser = inodes)]
        inodes: Option<Limit>,
    },
    /// Show the quota and usage of a directory or of the volume.
    Get {
        /// The directory or volume.
        #[command(flatten)]
        of: QuotaOf,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// List all quotas of a volume and their usage.
    List {
        /// Any directory in the mount; optional if only one volume is mounted.
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Remove the quota of a directory or of the volume.
    Remove {
        /// The directory or volume.
        #[command(flatten)]
        of: QuotaOf,
    },
}

/// The directory or volume that a quota applies to.
#[derive(clap::Args, Debug)]
#[group(required = true, multiple = false)]
pub struct QuotaOf {
    /// A directory in the mount; the mount point selects the whole volume.
    #[arg(value_name = "DIR")]
    pub dir: Option<PathBuf>,

    /// Select the whole volume instead of DIR, if only one volume is mounted.
    #[arg(long)]
    pub volume: bool,
}

/// A quota limit; `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limit(pub Option<u64>);

fn bytes(text: &str) -> Result<Limit, String> {
    match text {
        _ if spelling::is_unlimited(text) => Ok(Limit(None)),
        _ => text.parse().map(|ByteSize(bytes)| Limit(Some(bytes))).map_err(|error| format!("{error}")),
    }
}

fn inodes(text: &str) -> Result<Limit, String> {
    match text {
        _ if spelling::is_unlimited(text) => Ok(Limit(None)),
        _ => text
            .trim()
            .parse()
            .map(|inodes| Limit(Some(inodes)))
            .map_err(|_| "expected a whole number or `none`".to_string()),
    }
}
