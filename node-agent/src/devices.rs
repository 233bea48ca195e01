//! Selects block devices from a cluster-wide list: each node uses those that exist on it and are blank.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use daemon::data_dir::DataDir;
use daemon::tuning::Tuning;
use types::ByteSize;

use crate::disks;
use crate::plan::CAPACITY_MIN;

/// Returns the disks to open, and a reason for each rejected device. Disks that the node already uses are always
/// included.
pub async fn choose(
    devices: &[PathBuf],
    named: &[PathBuf],
    dir: &DataDir,
    tuning: &Tuning,
) -> (Vec<PathBuf>, Vec<String>) {
    let known = dir.identity().disks.iter().map(|record| dir.disk_path(record));
    let mut taken: Vec<PathBuf> = known.chain(named.iter().cloned()).collect();
    let mut refused = Vec::new();
    for device in devices.iter().filter(|device| device.exists()) {
        if is_among(device, &taken) {
            continue;
        }
        match disks::can_be_taken(device, dir, tuning).await.and_then(|()| large_enough(device)) {
            Ok(()) => taken.push(device.clone()),
            Err(why) => {
                let why = format!("{why:#}");
                tracing::warn!(device = %device.display(), why, "skipping a device that cannot be used");
                refused.push(why);
            }
        }
    }
    taken.sort();
    taken.dedup();
    (taken, refused)
}

/// Rejects a device that is too small. Formatting it would fail, and abort the agent's startup.
fn large_enough(device: &Path) -> anyhow::Result<()> {
    let end = File::open(device).and_then(|mut file| file.seek(SeekFrom::End(0)));
    let bytes = ByteSize(end.with_context(|| format!("cannot get the size of {}", device.display()))?);
    ensure!(
        bytes >= CAPACITY_MIN,
        "{} is too small ({bytes}); a disk must be at least {CAPACITY_MIN}",
        device.display()
    );
    Ok(())
}

/// Returns whether `taken` contains the device, under any name such as a symlink in /dev/disk.
fn is_among(device: &Path, taken: &[PathBuf]) -> bool {
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    taken.iter().any(|path| real(path) == real(device))
}

#[cfg(test)]
mod tests {
    use super::choose;
    use daemon::data_dir::DataDir;
    use daemon::tuning::Tuning;

    #[tokio::test]
    async fn only_what_is_here_and_empty_is_taken() {
        let tmp = tempfile::tempdir().expect("a folder");
        let dir = DataDir::create(&tmp.path().join("data"), 7).expect("a data directory");
        let file = |name: &str, content: &[u8], bytes: u64| {
            let path = tmp.path().join(name);
            std::fs::write(&path, content).expect("written");
            std::fs::OpenOptions::new()
                .write(true)
                .open(&path)
                .and_then(|file| file.set_len(bytes))
                .expect("long");
            path
        };
        let (empty, full) = (file("empty", b"", 1 << 30), file("full", &[7; 8192], 1 << 30));
        let small = file("small", b"", 1 << 20);
        let link = tmp.path().join("link");
        std::os::unix::fs::symlink(&empty, &link).expect("a link");
        let devices = [empty.clone(), link, full.clone(), small, tmp.path().join("elsewhere")];
        let (taken, refused) = choose(&devices, &[], &dir, &Tuning::default()).await;
        assert_eq!(taken, [empty]);
        assert_eq!(refused.len(), 2);
        assert!(refused[0].contains("full") && refused[0].contains("erase it first"), "{}", refused[0]);
        assert!(refused[1].contains("small") && refused[1].contains("at least 256 MiB"), "{}", refused[1]);
        assert_eq!(std::fs::read(full).expect("read")[..8192], [7; 8192]);
    }
}
