//! Arguments of `bench` and of its internal commands.

use std::path::PathBuf;

use clap::Parser;

use super::ClusterArgs;

/// Arguments of `bench`.
#[derive(Parser, Debug)]
pub struct BenchArgs {
    /// A directory of the disk that is measured; everything is made in it and removed at the end.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,

    /// Measure this running mount instead of a new volume below --dir, which should be on the same disk.
    #[arg(long, value_name = "DIR")]
    pub mount: Option<PathBuf>,

    /// Measure a directory of another filesystem beside the mount, instead of the plain directory and the floors of FUSE.
    #[arg(long, value_name = "DIR")]
    pub against: Option<PathBuf>,

    /// Only this row; repeat it for more.
    #[arg(long, value_name = "ROW")]
    pub only: Vec<String>,

    /// Little work: shows in seconds that everything works; the figures mean little.
    #[arg(long)]
    pub quick: bool,

    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `bench-floor`.
#[derive(Parser, Debug)]
pub struct BenchFloorArgs {
    /// The directory to mount on.
    #[arg(long, value_name = "DIR")]
    pub mount: PathBuf,

    /// Pass everything on to the files below this directory, instead of keeping it in memory.
    #[arg(long, value_name = "DIR")]
    pub below: Option<PathBuf>,
}

/// Arguments of `bench-commits`.
#[derive(Parser, Debug)]
pub struct BenchCommitsArgs {
    /// The cluster; the certificate is an operator's.
    #[command(flatten)]
    pub cluster: ClusterArgs,

    /// Commands in flight.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub clients: u16,

    /// For how long.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
}
