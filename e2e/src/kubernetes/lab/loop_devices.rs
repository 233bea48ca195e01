//! The loop devices of a node's block claims. They belong to the machine's kernel, so they would outlive the node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use loop_device::{LoopDevice, sysfs};
use tooling::shell;

/// Where the CSI driver has a directory for each staged block volume.
const DRIVER_DIR: &str = "var/lib/kubelet/plugins/csi.holdfast.io/block";

/// The prefix of the files to which kubelet attaches a device for each pod. Their names end with the pod's UID.
const KUBELET_FILES: &str = "/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices/";

/// The last processes of a node close their files a little after its first one has ended.
const CLOSED_MAX: Duration = Duration::from_secs(30);

/// The devices of one node.
#[derive(Default)]
pub struct LoopDevices {
    /// Kubelet's, which hold the driver's open, each with the kernel's sequence number of this use.
    of_kubelet: Vec<(u32, Option<String>)>,
    of_driver: Vec<LoopDevice>,
}

impl LoopDevices {
    /// Finds the devices of the node whose disk is `dir`. Kubelet's can be recognized only while the node runs.
    pub fn of_node(dir: &Path) -> LoopDevices {
        let records: String = entries(&dir.join(DRIVER_DIR))
            .filter_map(|volume| fs::read_to_string(volume.join("record.json")).ok())
            .collect();
        let mut found = LoopDevices::default();
        for device in entries(Path::new("/sys/block")) {
            let number = device.to_str().and_then(|path| path.strip_prefix("/sys/block/loop")?.parse().ok());
            let Some(number) = number else { continue };
            let read = |name: &str| sysfs::attribute(&device, name).unwrap_or_default();
            let (file, tag) = (read("loop/backing_file"), read("loop/sizelimit").parse::<u64>().unwrap_or(0));
            if file.starts_with(KUBELET_FILES) && dir.join(file.trim_start_matches('/')).exists() {
                found.of_kubelet.push((number, sequence_number(number)));
            } else if records.contains(&tag.to_string())
                && (LoopDevice { number, tag }).is_attached().is_ok_and(|is| is)
            {
                found.of_driver.push(LoopDevice { number, tag });
            }
        }
        found
    }

    /// Detaches the devices, after the node has ended.
    pub fn detach(self) -> anyhow::Result<()> {
        // Kubelet may have been faster, and the number may be in other use by now.
        for (number, _) in self.of_kubelet.iter().filter(|(number, then)| sequence_number(*number) == *then) {
            // If the device stays, so does the one below, which is reported.
            shell::output(Command::new("losetup").arg("--detach").arg(format!("/dev/loop{number}")))?;
        }
        for device in self.of_driver {
            device.detach(CLOSED_MAX)?;
        }
        Ok(())
    }
}

fn sequence_number(number: u32) -> Option<String> {
    sysfs::attribute(format!("loop{number}"), "diskseq").ok()
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
