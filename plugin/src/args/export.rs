//! Arguments of `metadata export`.

use std::path::PathBuf;

use clap::Parser;

use super::ServerArg;

/// Arguments of `metadata export`.
#[derive(Parser, Debug)]
pub struct ExportArgs {
    /// Directory for the files; created if missing. An earlier export is not overwritten.
    #[arg(value_name = "OUTPUT")]
    pub dir: PathBuf,

    /// Read this backup file, or - for standard input, instead of the current metadata.
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    pub backup: Option<PathBuf>,

    /// Export only this volume, or NAMESPACE/CLAIM with a kubeconfig; can be repeated.
    #[arg(long, value_name = "VOLUME")]
    pub volume: Vec<String>,

    /// The installation.
    #[command(flatten)]
    pub server: ServerArg,
}
