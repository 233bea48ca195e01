//! Arguments of `bucket` and `heat`, and the flags that give a process its bucket.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use object_s3::Location;
use types::{ByteSize, spelling};

use super::ServerArg;
use super::parse::days_up_to;

/// The flags that say where the bucket is.
#[derive(clap::Args, Clone, Debug)]
pub struct StoreArgs {
    /// Keep cold data and recovery points under this prefix of an S3 bucket.
    ///
    /// Each cluster needs its own prefix. Give the same flags to all agents and metadata replicas, with --s3-credentials or
    /// --s3-web-identity.
    #[arg(long, value_name = "s3://BUCKET/PREFIX", requires = "s3_access")]
    pub bucket: Option<Location>,

    /// File with AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=..., or a directory with files of these names.
    ///
    /// AWS_SESSION_TOKEN is optional. FILE#PROFILE selects a profile of a file such as ~/.aws/credentials. The values can be replaced at any time.
    #[arg(long, value_name = "PATH", requires = "bucket", group = "s3_access")]
    pub s3_credentials: Option<PathBuf>,

    /// Use temporary credentials for the token in $AWS_WEB_IDENTITY_TOKEN_FILE and the role in $AWS_ROLE_ARN, or EKS Pod Identity.
    #[arg(long, requires = "bucket", group = "s3_access")]
    pub s3_web_identity: bool,

    /// URL of the STS server that accepts the token [default: --s3-endpoint, or AWS STS in --s3-region].
    #[arg(long, value_name = "URL", requires = "s3_web_identity", conflicts_with = "s3_credentials")]
    pub s3_sts_endpoint: Option<String>,

    /// URL of the S3 server [default: AWS].
    #[arg(long, value_name = "URL", requires = "bucket")]
    pub s3_endpoint: Option<String>,

    /// Region of the bucket.
    #[arg(long, value_name = "REGION", default_value = "us-east-1", requires = "bucket")]
    pub s3_region: String,

    /// Trust the CA certificates in this PEM file instead of the public ones.
    #[arg(long, value_name = "FILE", requires = "bucket")]
    pub s3_ca: Option<PathBuf>,

    /// Put the bucket's name into the host name of --s3-endpoint instead of the path.
    #[arg(long, requires = "s3_endpoint")]
    pub s3_virtual_hosted: bool,

    /// Reach the S3 and STS servers through this HTTP proxy; `env` takes it from $HTTPS_PROXY, $HTTP_PROXY and $NO_PROXY.
    ///
    /// Without this flag, those variables are ignored.
    // Not parsed here, because clap would print a refused URL with its password.
    #[arg(long, value_name = "URL", requires = "bucket")]
    pub s3_proxy: Option<String>,

    /// File with USER:PASSWORD for the proxy.
    #[arg(long, value_name = "FILE", requires = "s3_proxy")]
    pub s3_proxy_credentials: Option<PathBuf>,
}

/// The flags of a process that writes recovery points.
#[derive(clap::Args, Clone, Debug)]
pub struct RecoveryArgs {
    /// File with at least 32 random characters that encrypt the data and metadata in the bucket; required with --bucket.
    ///
    /// Keep a copy elsewhere: `holdfast rebuild` needs it.
    #[arg(long, value_name = "FILE", requires = "bucket")]
    pub recovery_key: Option<PathBuf>,

    /// Recovery point objective: the maximum age of the recovery point in the bucket, from 2s to 1h; a bare number is seconds.
    #[arg(long, visible_alias = "rpo", value_name = "DURATION", default_value_t = 60, requires = "bucket", value_parser = rpo)]
    pub rpo_seconds: u16,

    /// Keep deleted and overwritten data in the bucket for DAYS, so that an older metadata backup can restore it (1 to 3650).
    #[arg(long, value_name = "DAYS", default_value_t = 1, requires = "bucket", value_parser = days_up_to(3650))]
    pub keep_deleted_days: u16,
}

fn rpo(text: &str) -> Result<u16, &'static str> {
    let seconds = spelling::seconds(text).and_then(|seconds| u16::try_from(seconds).ok());
    seconds
        .filter(|seconds| (2..=3600).contains(seconds))
        .ok_or("expected 2 to 3600 seconds, for example 90 or 5m")
}

/// The flag of a process that reads from the bucket.
#[derive(clap::Args, Clone, Debug)]
pub struct CacheArgs {
    /// Cache up to SIZE of the data that is read from the bucket in the data directory; 0 for no cache.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", requires = "bucket", value_parser = ByteSize::parse_input)]
    pub bucket_cache: ByteSize,
}

/// Arguments of `bucket`.
#[derive(Parser, Debug)]
pub struct BucketArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub what: BucketWhat,
}

/// The subcommands of `bucket`.
#[derive(Subcommand, Debug)]
pub enum BucketWhat {
    /// Show the state of the bucket and the age of its recovery point.
    #[command(aliases = ["describe", "status"])]
    Show {
        /// The server.
        #[command(flatten)]
        server: ServerArg,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Test the settings of a bucket, and explain any problems.
    ///
    /// The command writes, reads, replaces and deletes one small object, and reads the bucket's versioning and lifecycle rules if
    /// permitted. It exits with code 1 if the bucket cannot be used or would lose data, and with 0 if there are only warnings.
    #[command(mut_arg("bucket", |arg| arg.required(true)))]
    Check(StoreArgs),
    /// Take the bucket over from a rebuilt, restored or copied installation of this cluster.
    ///
    /// Run it on the installation whose bucket is refused, for example to undo a takeover. For one day after a takeover, the
    /// new owner deletes no data that the previous owner needs.
    TakeOver(OrderArgs),
    /// Accept the new recovery key with which the metadata leader was restarted.
    ///
    /// The leader refuses to use the bucket until you run this command. Afterward, the old key cannot decrypt new recovery points.
    ChangeKey(OrderArgs),
}

/// Arguments of `bucket take-over` and `bucket change-key`.
#[derive(clap::Args, Debug)]
pub struct OrderArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// Do not ask for confirmation; required if standard input is not a terminal.
    #[arg(long, short = 'y')]
    pub yes: bool,
}

/// Arguments of `heat`.
#[derive(Parser, Debug)]
pub struct HeatArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// Names of the volumes [default: all].
    #[arg(value_name = "VOLUME")]
    pub volumes: Vec<String>,

    /// Print JSON instead of a table.
    #[arg(long)]
    pub json: bool,
}
