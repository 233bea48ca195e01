//! The record of a staged block volume; see docs/FORMATS/block-record.md.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use fuse_mount::Row;
use loop_device::LoopDevice;
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;
const NAME: &str = "record.json";
const NEXT: &str = "record.json.new";

/// What a later driver needs to know about a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    version: u32,
    /// Kubelet's staging path. Once that is gone, kubelet will never unstage the volume. Empty once a release has begun.
    pub staging: PathBuf,
    /// The devices that may exist.
    pub devices: Vec<Entry>,
}

/// A loop device of the volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub number: u32,
    pub tag: u64,
    /// The device number of the FUSE mount that has its file. The kernel does not reuse that while the device is attached.
    pub mount: (u32, u32),
    pub read_only: bool,
}

impl Entry {
    pub fn device(self) -> LoopDevice {
        LoopDevice { number: self.number, tag: self.tag }
    }

    /// Whether `row` is a bind mount of the node with this device's number.
    pub fn is_source_of(self, row: &Row) -> bool {
        super::mounted_node(row).is_some_and(|name| name == self.device().name())
    }
}

impl Record {
    pub fn new(staging: PathBuf) -> Record {
        Record { version: VERSION, staging, devices: Vec::new() }
    }

    pub fn path(dir: &Path) -> PathBuf {
        dir.join(NAME)
    }

    /// Reads the record in `dir`, if there is one.
    ///
    /// # Errors
    /// `InvalidData` if it is damaged or has an unknown version.
    pub fn read(dir: &Path) -> io::Result<Option<Record>> {
        let bytes = match fs::read(Record::path(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let record: Record = serde_json::from_slice(&bytes).map_err(|error| invalid(error.to_string()))?;
        match record.version {
            VERSION => Ok(Some(record)),
            other => Err(invalid(format!("this release cannot read version {other}"))),
        }
    }

    /// Replaces the record atomically. It is not synced, because no device survives a power cut.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        File::create(dir.join(NEXT))?.write_all(&serde_json::to_vec(self)?)?;
        fs::rename(dir.join(NEXT), Record::path(dir))
    }

    /// Removes the record and any unfinished one. Idempotent.
    pub fn remove(dir: &Path) -> io::Result<()> {
        [NEXT, NAME].iter().try_for_each(|name| match fs::remove_file(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Entry, Record};

    const FIXTURE: &str = r#"{"version":1,"staging":"/k/s","devices":[{"number":1234,"tag":4611686018427388416,"mount":[0,57],"read_only":false}]}"#;

    #[test]
    fn version_1_keeps_its_bytes_and_others_are_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let (dir, path) = (dir.path(), Record::path(dir.path()));
        let mut record = Record::new("/k/s".into());
        record.devices.push(Entry { number: 1234, tag: (1 << 62) + 512, mount: (0, 57), read_only: false });
        record.write(dir).expect("written");
        assert_eq!(std::fs::read_to_string(&path).expect("read"), FIXTURE);
        assert_eq!(Record::read(dir).expect("read"), Some(record));
        for bad in ["", &FIXTURE[..40], &FIXTURE.replace("\"version\":1", "\"version\":2")] {
            std::fs::write(&path, bad).expect("written");
            assert_eq!(Record::read(dir).expect_err(bad).kind(), std::io::ErrorKind::InvalidData);
        }
    }
}
