//! The flags with which an agent finds its devices.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::builder::{PathBufValueParser, TypedValueParser};
use node_agent::devices::DeviceOptions;
use status::devices::{DeviceSet, InvalidPattern, check_pattern};
use types::{ByteSize, DeviceClass};

/// The flags with which an agent finds its devices.
#[derive(clap::Args, Debug)]
#[command(group(clap::ArgGroup::new("any_device").args(["devices", "device_sets"]).multiple(true)))]
pub struct DeviceArgs {
    /// Use this block device, or all that this pattern matches, if they are blank; can be repeated.
    ///
    /// A pattern has *, ? or a set of characters in brackets, as in '/dev/disk/by-id/nvme-Samsung_*'. It must
    /// be below /dev/disk. A disk of this cluster keeps its data.
    ///
    /// Unlike --disk, a device that is missing, in use, contains other data or is smaller than 256MiB is
    /// skipped, so all nodes can share one list. With this flag, the agent creates no disk file in its data
    /// directory.
    #[arg(long = "device", value_name = "DEVICE", value_parser = PathBufValueParser::new().try_map(device))]
    pub devices: Vec<PathBuf>,

    /// Skip new devices of --device that are smaller than this, for example 500GiB.
    #[arg(long, value_name = "SIZE", requires = "devices", value_parser = ByteSize::parse_input)]
    pub min_size: Option<ByteSize>,

    /// Skip new devices of --device that are larger than this.
    #[arg(long, value_name = "SIZE", requires = "devices", value_parser = ByteSize::parse_input)]
    pub max_size: Option<ByteSize>,

    /// Kubernetes only: use the device sets that the operator has written to FILE for NODE.
    #[arg(long, value_name = "NODE=FILE", value_parser = node_and_file)]
    pub device_sets: Option<(String, PathBuf)>,

    /// The class of all disks, or of those at PATH: nvme, ssd or hdd; can be repeated.
    ///
    /// PATH may be a pattern. `holdfast disk class` takes precedence over this flag.
    ///
    /// [default: the class that the kernel reports]
    #[arg(long = "disk-class", value_name = "[PATH=]CLASS", value_parser = class)]
    pub classes: Vec<(Option<PathBuf>, DeviceClass)>,

    /// Print what the agent would do with each device and why, and exit without changing anything.
    ///
    /// Add --data to recognize the disks of an existing agent, which may be running.
    #[arg(long, requires = "any_device")]
    pub list_devices: bool,

    /// Print the list of devices as JSON.
    #[arg(long, requires = "list_devices")]
    pub json: bool,
}

impl DeviceArgs {
    /// The options of the agent.
    pub fn options(self) -> anyhow::Result<DeviceOptions> {
        if let Some((min, max)) = self.min_size.zip(self.max_size) {
            ensure!(min <= max, "--min-size {min} is larger than --max-size {max}");
        }
        let [min_bytes, max_bytes] = [self.min_size, self.max_size].map(|size| size.map(|size| size.0));
        let own_set = DeviceSet { paths: self.devices, min_bytes, max_bytes, class: None };
        Ok(DeviceOptions { own_set, file: self.device_sets, classes: self.classes })
    }
}

fn device(path: PathBuf) -> Result<PathBuf, InvalidPattern> {
    if path.exists() { Ok(path) } else { check_pattern(&path).map(|()| path) }
}

fn node_and_file(text: &str) -> anyhow::Result<(String, PathBuf)> {
    let (node, file) = text.split_once('=').context("expected NODE=FILE")?;
    Ok((node.to_owned(), file.into()))
}

fn class(text: &str) -> anyhow::Result<(Option<PathBuf>, DeviceClass)> {
    let (path, class) =
        text.rsplit_once('=').map_or((None, text), |(path, class)| (Some(path.into()), class));
    Ok((path, DeviceClass::parse(class).context("expected nvme, ssd or hdd")?))
}

#[cfg(test)]
mod tests {
    use crate::args::Args;

    #[test]
    fn a_dry_run_needs_only_devices_and_a_pattern_must_be_safe() {
        let parses = |flags: &str| {
            plugin::args::from_words::<Args>(
                format!("holdfast agent {flags}").split(' ').map(Into::into).collect(),
            )
            .is_ok()
        };
        assert!(parses("--list-devices --json --device /dev/disk/by-id/a* --disk-class /a=b=ssd"));
        for bad in [
            "--list-devices",
            "--device /dev/disk/by-id/a*",
            "--data d --device /dev/sd*",
            "--data d --min-size 1GiB",
            "--data d --disk-class tape",
            "--data d --storage-network 192.0.2.1",
            "--data d --storage-network 0.0.0.0/0",
        ] {
            assert!(!parses(bad), "{bad}");
        }
    }
}
