//! Arguments of `up`, of its internal processes, and of `client`.

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Parser, Subcommand};
use namespace::{VOLUME_NAME_MAX, is_volume_name};
use types::ByteSize;

use super::ClusterArgs;
use super::parse::{address, copies};
use crate::data_dir::{holder_socket, reachable};

/// Arguments of `up`.
#[derive(Parser, Debug)]
// Without a cluster it needs neither, with one it needs both.
#[command(mut_arg("metadata", |arg| arg.required(false).requires("certs")))]
#[command(mut_arg("certs", |arg| arg.required(false).requires("metadata")))]
pub struct UpArgs {
    /// Where everything is kept; made if it is not there (its parent must be).
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// The directory to mount on; with a name before it, the volume of that name, which is made if it is not there. Repeat
    /// it for more volumes, which share the disks, or for more mounts of one, which always show the same.
    #[arg(long = "mount", value_name = "[VOLUME=]DIR", required_unless_present = "run",
        value_parser = OsStringValueParser::new().try_map(mount))]
    pub mounts: Vec<MountArg>,

    /// Mount nothing, and serve what a CSI driver on this machine mounts: it finds this process by the sockets in DIR. Such mounts
    /// outlive this process; the next one with the same directories goes on with them.
    #[arg(long, value_name = "DIR", conflicts_with = "mounts")]
    pub run: Option<PathBuf>,

    /// Serve volumes of a cluster: metadata and disks are those of other processes.
    #[command(flatten)]
    pub cluster: Option<ClusterArgs>,

    /// Mount volumes of the cluster on several nodes at once; each of them is started so. What a call has finished on one node, the
    /// next call on any other sees.
    #[arg(long, requires = "metadata", conflicts_with = "run")]
    pub shared: bool,

    /// Size of each disk file that is made, for example 10GiB, taken from its filesystem at once. A larger value later grows it.
    /// [default: it starts small and grows by itself, up to half of what is free now]
    #[arg(long, value_name = "SIZE")]
    pub capacity: Option<ByteSize>,

    /// A block device, or a file (made if it is not there), to keep the files' data on instead of a file in the data
    /// directory; repeat it for more. With several copies a disk that is left out is away, and its data is on the
    /// others; a new one takes over from it.
    #[arg(long = "disk", value_name = "FILE_OR_DEVICE")]
    pub disks: Vec<PathBuf>,

    /// How many copies of the files' data there are, each on another disk: replica:1 to replica:8. Chosen at the first
    /// start and the same from then on. [default: replica:1]
    #[arg(long, value_name = "replica:N", value_parser = copies)]
    pub redundancy: Option<u8>,

    /// Read every stored byte again within so many days, and tell what is bad.
    #[arg(long, value_name = "DAYS", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..=365))]
    pub scrub_days: u16,

    /// Serve /metrics, /healthz and /readyz there, for example 127.0.0.1:7490.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub metrics: Option<SocketAddr>,
}

impl UpArgs {
    /// Where the holder listens: where a driver finds it, or in the data directory.
    pub fn holder_socket(&self) -> PathBuf {
        reachable(holder_socket(self.run.as_ref().unwrap_or(&self.data)))
    }
}

/// A volume, and where it is mounted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountArg {
    /// Its name.
    pub volume: String,
    /// The mount point.
    pub dir: PathBuf,
}

/// The volume that is meant where none is named.
const VOLUME: &str = "default";

/// A name ends with the first `=`, unless it would have a `/` in it.
fn mount(text: OsString) -> Result<MountArg, String> {
    let bytes = text.as_bytes();
    let named = bytes.iter().position(|byte| b"=/".contains(byte)).filter(|at| bytes[*at] == b'=');
    let Some(at) = named else { return Ok(MountArg { volume: VOLUME.to_string(), dir: text.into() }) };
    match std::str::from_utf8(&bytes[..at]) {
        Ok(volume) if is_volume_name(volume.as_bytes()) => {
            Ok(MountArg { volume: volume.to_string(), dir: OsStr::from_bytes(&bytes[at + 1..]).into() })
        }
        _ => Err(format!(
            "a volume's name has 1 to {VOLUME_NAME_MAX} of a to z, 0 to 9 and -; write ./ before a directory with a = in its name"
        )),
    }
}

/// Arguments of `holder`: where it begins, and those of `up`, which its engines get.
#[derive(Parser, Debug)]
pub struct HolderArgs {
    /// With what it begins.
    #[arg(long, value_enum, default_value_t = Begin::Mount)]
    pub begin: Begin,

    /// What `up` was given.
    #[command(flatten)]
    pub up: UpArgs,
}

/// With what a holder begins.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Begin {
    /// It mounts.
    Mount,
    /// With what an engine has whose holder is gone.
    Adopt,
    /// With what the program left that this process was before.
    Left,
    /// Take over the mounts that another process holds, or start without mounts.
    Join,
}

/// Arguments of `client`.
#[derive(Parser, Debug)]
pub struct ClientArgs {
    /// What to do.
    #[command(subcommand)]
    pub what: ClientWhat,
}

/// What `client` can do.
#[derive(Subcommand, Debug)]
pub enum ClientWhat {
    /// Have another program go on with the mounts, without a moment in which applications see an error. If it does not
    /// work the old one serves on. SIGHUP to `up` does the same with the program that lies in the old one's place.
    Upgrade {
        /// The data directory of the running `up`.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,

        /// The `holdfast` that takes over. [default: the one that runs this command]
        #[arg(long, value_name = "PATH")]
        binary: Option<PathBuf>,
    },
}

#[cfg(test)]
mod tests {
    use super::{MountArg, UpArgs, mount};
    use clap::Parser;

    #[test]
    fn up_serves_alone_or_in_a_cluster() {
        let read = |more: &[&str]| {
            let words = ["up", "--data=/d", "--mount=/m"].iter().chain(more);
            UpArgs::try_parse_from(words).map(|args| args.cluster.map(|cluster| cluster.metadata))
        };
        assert_eq!(read(&[]).expect("alone"), None);
        assert_eq!(read(&["--metadata=a:1", "--certs=/c"]).expect("in a cluster"), Some("a:1".to_string()));
        for half in ["--metadata=a:1", "--certs=/c"] {
            let refused = read(&[half]).expect_err("half of it").to_string();
            assert!(refused.contains("required"), "{refused}");
        }
    }

    #[test]
    fn a_volume_may_stand_before_its_directory() {
        let read = |text: &str| mount(text.into());
        let is = |volume: &str, dir: &str| Ok(MountArg { volume: volume.into(), dir: dir.into() });
        assert_eq!(read("/mnt"), is("default", "/mnt"));
        assert_eq!(read("logs-2=/mnt/a=b"), is("logs-2", "/mnt/a=b"));
        assert_eq!(read("./a=b"), is("default", "./a=b"));
        for bad in ["=/mnt", "Logs=/mnt", "a b=/mnt", &format!("{}=/mnt", "a".repeat(64))] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
