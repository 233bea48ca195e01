//! Arguments of `quota`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use types::ByteSize;

/// Arguments of `quota`.
#[derive(Parser, Debug)]
pub struct QuotaArgs {
    /// The data directory of the running `up`; without it the one is asked whose mount holds DIR, or the only one.
    #[arg(long, value_name = "DATA", global = true)]
    pub data: Option<PathBuf>,

    /// What to do.
    #[command(subcommand)]
    pub what: QuotaWhat,
}

/// What `quota` can do.
#[derive(Subcommand, Debug)]
pub enum QuotaWhat {
    /// Set limits of a directory with all below it, or of the volume. What is there counts, and stays even if it is more.
    Set {
        /// Of what.
        #[command(flatten)]
        of: QuotaOf,

        /// Most bytes, for example 10GiB, or `none`.
        #[arg(long, value_name = "SIZE", value_parser = bytes, required_unless_present = "inodes")]
        bytes: Option<Limit>,

        /// Most files, directories and the like, or `none`.
        #[arg(long, value_name = "N", value_parser = inodes)]
        inodes: Option<Limit>,
    },
    /// Show the limits of one directory, or of the volume, and what is used.
    Get {
        /// Of what.
        #[command(flatten)]
        of: QuotaOf,

        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show all limits and what is used.
    List {
        /// Any directory of the mount.
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,

        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Take the limits of a directory, or of the volume, away.
    Remove {
        /// Of what.
        #[command(flatten)]
        of: QuotaOf,
    },
}

/// What a quota is for.
#[derive(clap::Args, Debug)]
#[group(required = true, multiple = false)]
pub struct QuotaOf {
    /// A directory in the mount; its root is the volume.
    #[arg(value_name = "DIR")]
    pub dir: Option<PathBuf>,

    /// The volume.
    #[arg(long)]
    pub volume: bool,
}

/// A limit, or that there is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limit(pub Option<u64>);

fn bytes(text: &str) -> Result<Limit, String> {
    match text {
        "none" => Ok(Limit(None)),
        _ => text.parse().map(|ByteSize(bytes)| Limit(Some(bytes))).map_err(|error| format!("{error}")),
    }
}

fn inodes(text: &str) -> Result<Limit, String> {
    match text {
        "none" => Ok(Limit(None)),
        _ => text.parse().map(|inodes| Limit(Some(inodes))).map_err(|_| "it is not a number".to_string()),
    }
}
