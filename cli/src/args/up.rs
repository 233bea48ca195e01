//! Arguments of `up`, of its internal processes, and of `client`.

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Parser, Subcommand};
use daemon::data_dir::{holder_socket, socket_path};
use namespace::{VOLUME_NAME_MAX, is_volume_name};
use types::{ByteSize, Consistency, Encryption, OptionError, Redundancy, VolumeLocality, VolumeOptions};

use super::ClusterArgs;
use super::options::{OfMounts, OptionFlags};
use super::parse::{address, copies, days_up_to};

/// Arguments of `up`.
#[derive(Parser, Debug)]
// A standalone process needs neither flag; a cluster client needs both.
#[command(mut_arg("metadata", |arg| arg.required(false).requires("certs").conflicts_with("join")))]
#[command(mut_arg("certs", |arg| arg.required(false).requires("metadata")))]
#[command(mut_arg("bucket", |arg| arg.conflicts_with("metadata").requires("recovery_key")))]
#[command(mut_arg("read_cache", |arg| arg.conflicts_with("bucket_cache")))]
pub struct UpArgs {
    /// Data directory; created if missing, but its parent must exist.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// Mount a volume on DIR; can be repeated.
    ///
    /// Without VOLUME=, the volume is named `default`. A volume that does not exist is created. Names consist
    /// of 1 to 63 lowercase letters, digits and hyphens.
    ///
    /// All volumes share the same disks. Several mounts of one volume always show the same contents. Required
    /// unless you give --run.
    #[arg(long = "mount", value_name = "[VOLUME=]DIR", required_unless_present = "run",
        value_parser = OsStringValueParser::new().try_map(mount))]
    pub mounts: Vec<MountArg>,

    /// Leave the directories of --mount as they are, and mount over their files.
    ///
    /// By default they must be empty, and become immutable, so that no program writes there while the volume is not
    /// mounted. `chattr -i DIR` undoes that.
    #[arg(long, conflicts_with = "run")]
    pub unprotected_mount_point: bool,

    /// Serve the mounts of a local CSI driver, through sockets in DIR.
    ///
    /// Use instead of --mount. These mounts outlive this process: the next `holdfast up` with the same
    /// directories resumes them.
    #[arg(long, value_name = "DIR", conflicts_with = "mounts")]
    pub run: Option<PathBuf>,

    /// The cluster to join, if metadata and disks are served by other processes.
    #[command(flatten)]
    pub cluster: Option<ClusterArgs>,

    /// The token with which to join.
    #[command(flatten)]
    pub joining: super::JoinArgs,

    /// Allow other nodes and gateways to use the same volumes at once.
    ///
    /// Give this flag on every node that mounts the volume. Once an operation completes on one node, all other
    /// nodes see its result. Shared mounts are slower than exclusive mounts.
    ///
    /// Without a cluster, the flag lets `holdfast gateway` connect from this machine.
    #[arg(long, conflicts_with = "run")]
    pub shared: bool,

    /// Consistency mode of this process's shared mounts: strict, cached, close-to-open or uncached.
    ///
    /// strict: every change is durable when it returns, and visible to the next call on any node.
    ///
    /// cached: the same visibility, but changes are durable only after fsync, as on an exclusive mount.
    ///
    /// close-to-open: as cached, but readers may see attributes, names and data up to one second old until
    /// they reopen the file.
    ///
    /// uncached: as strict, but only mapped files are cached, so a dead node delays almost no writer.
    ///
    /// The flag overrides the volume's mode and is not stored in volumes that --mount creates. Mounts with
    /// different modes can share a volume. Exclusive mounts are not affected.
    ///
    /// [default: the mode of each volume]
    #[arg(long, value_name = "MODE")]
    pub consistency: Option<Consistency>,

    /// Keep up to SIZE of the large files of read-only clones on this node, for example 50GiB.
    ///
    /// The kernel reads these copies directly (FUSE passthrough), at the speed of the data directory's
    /// filesystem. Needs root and Linux 6.9; otherwise files are read from the volume as usual.
    ///
    /// [default: no file cache]
    #[arg(long, value_name = "SIZE", value_parser = ByteSize::parse_input)]
    pub file_cache: Option<ByteSize>,

    /// The read cache.
    #[command(flatten)]
    pub reads: super::ReadCacheArgs,

    /// Read the master keys of encrypted volumes from FILE.
    ///
    /// Each line is VERSION:KEY, with a number and at least 32 random characters. To rotate, add a line with
    /// a higher number. Volumes that this command creates are encrypted, and existing ones must be.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,

    /// Volumes that do not use those keys.
    #[command(flatten)]
    pub unencrypted: UnencryptedArgs,

    /// Size of each disk file, for example 10GiB; allocated immediately.
    ///
    /// The minimum is 256MiB. Restart with a larger size to grow the files; they cannot shrink. Not allowed
    /// with --metadata.
    ///
    /// [default: grow on demand, up to half of the space that is free at the first start]
    #[arg(long, value_name = "SIZE", value_parser = ByteSize::parse_input)]
    pub capacity: Option<ByteSize>,

    /// Store file data on this block device or file; can be repeated.
    ///
    /// A missing file is created. Not allowed with --metadata.
    ///
    /// With replica:2 or higher, a known disk that you omit from the list counts as missing: its data is read
    /// from the other copies, and a new disk in the list replaces it.
    ///
    /// [default: the disks of the previous start, or a new file in the data directory]
    #[arg(long = "disk", value_name = "FILE_OR_DEVICE")]
    pub disks: Vec<PathBuf>,

    /// Start even if a missing disk holds the only copy of some files.
    ///
    /// Those files cannot be read until the disk is back. If it is lost, retire it with `holdfast disk fail`.
    #[arg(long, conflicts_with = "metadata")]
    pub allow_missing_disks: bool,

    /// Accept a data directory and disks in memory, as on tmpfs, although a reboot erases them.
    ///
    /// HOLDFAST_ALLOW_VOLATILE=true does the same.
    #[arg(long)]
    pub allow_volatile: bool,

    /// Number of copies of file data, from replica:1 to replica:8.
    ///
    /// On one machine, each copy is on a different disk, and the first start fixes the number. In a cluster,
    /// each copy is on a different node, and the flag applies only to volumes that this command creates;
    /// it warns about an existing volume that differs, which `holdfast policy set` can convert.
    ///
    /// [default: replica:1]
    #[arg(long, value_name = "replica:N", value_parser = copies)]
    pub redundancy: Option<u8>,

    /// Where the data of new volumes lies.
    #[command(flatten)]
    pub placement: OptionFlags<OfMounts>,

    /// Scrub all data every DAYS days (1 to 365) and report corruption [default: 7]
    ///
    /// In a cluster, set this on `holdfast metadata serve` instead.
    #[arg(long, visible_alias = "scrub-period", value_name = "DAYS", value_parser = days_up_to(365))]
    pub scrub_days: Option<u16>,

    /// Serve /metrics, /healthz and /readyz on this address, for example 127.0.0.1:7490.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub metrics: Option<SocketAddr>,

    /// The threads and the memory.
    #[command(flatten)]
    pub sizing: super::SizingArgs,

    /// The bucket.
    #[command(flatten)]
    pub store: super::StoreArgs,

    /// Its recovery points.
    #[command(flatten)]
    pub recovery: super::RecoveryArgs,

    /// Its cache.
    #[command(flatten)]
    pub cache: super::CacheArgs,
}

/// What happens to a volume that is not encrypted, although a key was given.
#[derive(clap::Args, Clone, Debug)]
pub struct UnencryptedArgs {
    /// With --key-file, also accept volumes that are not encrypted; their files are stored in plaintext.
    ///
    /// HOLDFAST_ALLOW_UNENCRYPTED=1 in the environment has the same effect.
    #[arg(long)]
    allow_unencrypted: bool,
}

impl UnencryptedArgs {
    /// Whether such a volume is served.
    pub fn is_allowed(&self) -> bool {
        self.allow_unencrypted
            || std::env::var_os(status::variables::ALLOW_UNENCRYPTED).is_some_and(|value| value == "1")
    }
}

impl UpArgs {
    /// Whether mount points must be empty, and refuse writes while they are not mounted.
    pub fn protects_mount_points(&self) -> bool {
        let is_for_test =
            std::env::var_os(status::variables::UNPROTECTED_MOUNT_POINT).is_some_and(|set| !set.is_empty());
        !self.unprotected_mount_point && !is_for_test
    }

    /// The options of the volumes that `--mount` creates. `node` is the name of this machine in its cluster.
    pub fn new_volumes(&self, copies: Option<u8>, node: Option<&str>) -> Result<VolumeOptions, OptionError> {
        let encryption = if self.key_file.is_some() { Encryption::Aes256Gcm } else { Encryption::None };
        let mut options = VolumeOptions { encryption, ..VolumeOptions::with_copies(copies) };
        self.placement.values.iter().try_for_each(|(name, value)| options.set(name, value))?;
        match (options.locality(), node) {
            (VolumeLocality::None, _) => {}
            (_, None) => {
                return Err(OptionError::Conflict(
                    "--locality needs a cluster; on one machine, all data is local",
                ));
            }
            (VolumeLocality::Strict, _) if self.shared => {
                return Err(OptionError::Conflict(
                    "a volume that several nodes share cannot have strict locality; use --locality preferred, or leave out --shared",
                ));
            }
            (VolumeLocality::Strict, Some(node)) => {
                options.redundancy.get_or_insert(Redundancy::copies(1));
                options.set(VolumeOptions::NODE, node)?;
            }
            (VolumeLocality::Preferred, Some(_)) => {}
        }
        options.check_placement().map(|()| options)
    }

    /// The limit of the file cache; 0 if there is none.
    pub fn file_cache_bytes(&self) -> u64 {
        self.file_cache.map_or(0, |size| size.0)
    }

    /// The address to bind for `--metrics`.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        let at = self.metrics?;
        Some(self.cluster.as_ref().map_or(at, |cluster| cluster.enroll.listening_address(at)))
    }

    /// The path of the holder's socket: in the `--run` directory if there is one, otherwise in the data
    /// directory.
    pub fn holder_socket(&self) -> PathBuf {
        socket_path(holder_socket(self.run.as_ref().unwrap_or(&self.data)))
    }
}

/// A volume and its mount point.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountArg {
    /// The volume's name.
    pub volume: String,
    /// The mount point.
    pub dir: PathBuf,
}

/// The volume that `--mount DIR` uses.
const VOLUME: &str = "default";

/// Parses `[VOLUME=]DIR`. The text before the first `=` is a volume name unless it contains a `/`.
fn mount(text: OsString) -> Result<MountArg, String> {
    let bytes = text.as_bytes();
    let named = bytes.iter().position(|byte| b"=/".contains(byte)).filter(|at| bytes[*at] == b'=');
    let Some(at) = named else { return Ok(MountArg { volume: VOLUME.to_string(), dir: text.into() }) };
    match std::str::from_utf8(&bytes[..at]) {
        Ok(volume) if is_volume_name(volume.as_bytes()) => {
            Ok(MountArg { volume: volume.to_string(), dir: OsStr::from_bytes(&bytes[at + 1..]).into() })
        }
        _ => Err(format!(
            "a volume name must consist of 1 to {VOLUME_NAME_MAX} characters from a to z, 0 to 9 and -; if the = is part of a directory name, start the path with ./"
        )),
    }
}

/// Arguments of `holder`: how it starts, and the arguments of `up`, which it passes to its engines.
#[derive(Parser, Debug)]
pub struct HolderArgs {
    /// How the holder obtains its mounts.
    #[arg(long, value_enum, default_value_t = Begin::Mount)]
    pub begin: Begin,

    /// The arguments of `up`.
    #[command(flatten)]
    pub up: UpArgs,
}

/// How a holder obtains its mounts.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Begin {
    /// Create new mounts.
    Mount,
    /// Adopt the mounts of an engine whose holder has died.
    Adopt,
    /// Resume the mounts that this process held before it executed a new binary.
    Left,
    /// Take over the mounts that another process holds, or start without mounts.
    Join,
}

/// Arguments of `client`.
#[derive(Parser, Debug)]
pub struct ClientArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub what: ClientWhat,
}

/// The subcommands of `client`.
#[derive(Subcommand, Debug)]
pub enum ClientWhat {
    /// Switch a running `holdfast up` to a new binary without unmounting.
    ///
    /// Applications pause briefly and see no errors. If the new binary fails, the old binary continues to
    /// serve.
    ///
    /// Alternatively, replace the binary at its original path and send SIGHUP to `holdfast up`.
    Upgrade {
        /// Data directory of the running `holdfast up`.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,

        /// The new holdfast binary [default: the binary that runs this command].
        #[arg(long, value_name = "PATH")]
        binary: Option<PathBuf>,
    },
    /// Give up the mounts that a terminating pod keeps for its successor.
    ///
    /// Run it in that pod with `kubectl exec`. Writes that were not synced are lost. The command refuses mounts that are
    /// being served.
    Abandon {
        /// The directory that the client and the CSI driver share.
        #[arg(long, value_name = "DIR", default_value = "/run/holdfast")]
        run: PathBuf,

        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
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
    fn the_consistency_is_unset_unless_a_valid_mode_is_given() {
        let read = |more: &[&str]| {
            let words = ["up", "--data=/d", "--mount=/m"].iter().chain(more);
            UpArgs::try_parse_from(words).map(|args| args.consistency).map_err(|error| error.to_string())
        };
        assert_eq!(read(&[]), Ok(None));
        assert_eq!(read(&["--consistency=strict"]), Ok(Some(types::Consistency::Strict)));
        let refused = read(&["--consistency=fast"]).expect_err("not a mode");
        assert!(refused.contains("strict, cached, close-to-open or uncached"), "{refused}");
    }

    #[test]
    fn a_strict_volume_gets_this_node_and_one_copy() {
        let options = |more: &str, node| {
            let args =
                UpArgs::try_parse_from(format!("up --data=/d --mount=/m {more}").split(' ')).expect("valid");
            let values = args.new_volumes(args.redundancy, node).ok()?.values();
            Some(values.into_values().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(options("--locality=strict", Some("n1")).as_deref(), Some("strict n1 replica:1"));
        assert_eq!(options("--device-class=ssd", None).as_deref(), Some("ssd"));
        assert_eq!(options("--locality=strict --redundancy=replica:2", Some("n1")), None);
        assert_eq!(options("--locality=strict --shared", Some("n1")), None);
        assert_eq!(options("--locality=preferred", None), None);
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

    #[test]
    fn a_read_cache_needs_a_useful_size() {
        let bytes = |flags: &str| {
            let line = format!("up --data=/d --mount=/m {flags}");
            UpArgs::try_parse_from(line.split_whitespace()).ok().map(|args| args.reads.bytes())
        };
        let valid = ["", "--read-cache=0", "--read-cache=1GiB --read-cache-dir=/c"];
        assert_eq!(valid.map(bytes), [Some(0), Some(0), Some(1 << 30)]);
        assert_eq!(["--read-cache=200", "--read-cache=much", "--read-cache-dir=/c"].map(bytes), [None; 3]);
    }
}
