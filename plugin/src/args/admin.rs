//! Arguments of `status`, `top` and `sync`, and the flags that name a running server.

use std::path::{Path, PathBuf};

use clap::Parser;
use clap::error::ErrorKind;
use operator::KubeOptions;

/// The heading of the flags that select the server.
const CONNECTION: &str = "Connection options";

/// Keeps the flags for Kubernetes together, after a command's own.
const LAST: usize = 100;

/// Arguments of `status`.
#[derive(Parser, Debug)]
#[command(mut_arg("data", |arg| arg.help("Data directory of a running `holdfast up`, `agent` or `metadata serve` [default: use the kubeconfig]")))]
pub struct StatusArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `top`.
#[derive(Parser, Debug)]
pub struct TopArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// Column to sort by, largest first.
    #[arg(long, value_name = "COLUMN", value_enum, default_value_t = TopColumn::Throughput)]
    pub sort: TopColumn,

    /// Show at most N volumes.
    #[arg(long, value_name = "N", default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,

    /// Print once and exit; this is the default without a terminal.
    #[arg(long)]
    pub once: bool,

    /// Print JSON once instead of a table.
    #[arg(long)]
    pub json: bool,
}

/// What `top` sorts by.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum TopColumn {
    /// Bytes read and written per second.
    Throughput,
    /// Requests per second.
    Operations,
    /// Mean latency of requests.
    Latency,
    /// Bytes of file data.
    Used,
    /// Time that requests wait for the volume's limits.
    Throttled,
    /// Time that requests wait behind other requests.
    Queued,
}

/// The server of a command. The flags are global so that they may also follow a subcommand.
#[derive(clap::Args, Debug)]
pub struct ServerArg {
    /// Data directory of a standalone `holdfast up` or of the metadata leader [default: use the kubeconfig].
    #[arg(long, value_name = "DIR", global = true, help_heading = CONNECTION)]
    data: Option<PathBuf>,

    /// The installation on Kubernetes.
    #[command(flatten)]
    pub kube: KubeArgs,
}

impl ServerArg {
    /// The data directory, if one is given. Exits with a usage error if a flag for Kubernetes is given too, which clap misses
    /// if a subcommand stands between the two.
    pub fn data(&self) -> Option<&Path> {
        if self.data.is_some() && self.kube.is_given() {
            let why = "--data cannot be used with --kubeconfig, --context or --namespace\n";
            clap::Error::raw(ErrorKind::ArgumentConflict, why).exit();
        }
        self.data.as_deref()
    }
}

/// An installation on Kubernetes.
#[derive(clap::Args, Debug)]
pub struct KubeArgs {
    /// Kubeconfig file [default: $KUBECONFIG, or ~/.kube/config].
    #[arg(long, value_name = "FILE", global = true, help_heading = CONNECTION, display_order = LAST)]
    kubeconfig: Option<PathBuf>,

    /// Context in the kubeconfig [default: the current context].
    #[arg(long, value_name = "NAME", global = true, help_heading = CONNECTION, display_order = LAST)]
    context: Option<String>,

    /// Namespace in which Holdfast is installed [default: holdfast-system].
    #[arg(long, short = 'n', value_name = "NAME", global = true, help_heading = CONNECTION, display_order = LAST, value_parser = namespace)]
    namespace: Option<String>,
}

impl KubeArgs {
    /// Whether any of the flags is given.
    pub fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some() || self.namespace.is_some()
    }

    /// The flags as options.
    pub fn options(&self) -> KubeOptions {
        KubeOptions {
            kubeconfig: self.kubeconfig.clone(),
            context: self.context.clone(),
            namespace: self.namespace.clone(),
        }
    }
}

fn namespace(text: &str) -> Result<String, &'static str> {
    let is_valid =
        (1..=63).contains(&text.len()) && text.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    is_valid.then(|| text.to_owned()).ok_or("expected 1 to 63 lowercase letters, digits and hyphens")
}

/// Arguments of `sync`.
#[derive(Parser, Debug)]
pub struct SyncArgs {
    /// The mount point, or any directory in the mount.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}
