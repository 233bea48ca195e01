//! Arguments of `doctor` and `support-bundle`.

use std::path::PathBuf;

use clap::Parser;
use clap::builder::PossibleValuesParser;

use super::ServerArg;

/// Arguments of `doctor`.
#[derive(Parser, Debug)]
pub struct DoctorArgs {
    /// The installation.
    #[command(flatten)]
    pub server: ServerArg,

    /// Report only these checks; the check `api` is added if the server cannot be queried.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(::doctor::CHECKS.iter().map(|check| check.name)))]
    pub check: Vec<String>,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `support-bundle`.
#[derive(Parser, Debug)]
pub struct SupportBundleArgs {
    /// The installation.
    #[command(flatten)]
    pub server: ServerArg,

    /// The archive to create [default: holdfast-support-DATE-TIME.tar.zst].
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,

    /// Add this log file; can be repeated.
    ///
    /// With --data and without this flag, the bundle includes the systemd journal of the units holdfast*, and the logs in
    /// /var/log/holdfast.
    #[arg(long, value_name = "FILE")]
    pub log: Vec<PathBuf>,
}
