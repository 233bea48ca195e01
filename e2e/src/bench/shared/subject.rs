//! The filesystems that are compared. Each Holdfast volume has its own cluster, with one metadata replica and one agent.

use std::path::{Path, PathBuf};

use anyhow::Context;

use super::juicefs::JuiceFs;
use crate::harness::cluster::{Lab, Shape};

/// A running filesystem. It is stopped and removed when this is dropped.
pub struct Subject {
    /// Its name in tables, and the name of its directory.
    pub name: &'static str,
    /// The first and the last mount. They are the same if there is only one.
    pub mounts: [PathBuf; 2],
    lab: Option<Lab>,
    _juicefs: Option<JuiceFs>,
}

impl Subject {
    /// An exclusive volume.
    pub fn exclusive(name: &'static str, dir: &Path, program: &Path) -> anyhow::Result<Subject> {
        Subject::cluster(name, dir, program, Shape { clients: 1, ..Shape::for_tests() })
    }

    /// A shared volume. A binary that has no consistency modes needs `None`.
    pub fn shared(
        name: &'static str,
        dir: &Path,
        program: &Path,
        clients: u8,
        mode: Option<&str>,
    ) -> anyhow::Result<Subject> {
        let consistency = mode.map(str::to_owned);
        Subject::cluster(
            name,
            dir,
            program,
            Shape { clients, shared: true, consistency, ..Shape::for_tests() },
        )
    }

    /// Two mounts of a JuiceFS volume.
    pub fn juicefs(dir: &Path, program: &Path) -> anyhow::Result<Subject> {
        let juicefs = JuiceFs::start(&dir.join("juicefs"), program, None)?;
        Ok(Subject { name: "JuiceFS", mounts: juicefs.mounts(), lab: None, _juicefs: Some(juicefs) })
    }

    /// How many queries about files and requests for leases have reached the leader. `None` for JuiceFS.
    pub fn leader_reads(&self) -> anyhow::Result<Option<u64>> {
        let Some(lab) = &self.lab else { return Ok(None) };
        let reads = lab.status("metadata-1")?["metadata"]["leases"]["reads"].as_u64();
        reads.map(Some).context("the status has no count of reads")
    }

    fn cluster(name: &'static str, dir: &Path, program: &Path, shape: Shape) -> anyhow::Result<Subject> {
        let redundancy = "replica:1".to_owned();
        let shape = Shape { agents: 1, capacity: 3 << 30, redundancy, plain_disks: true, ..shape };
        let lab = Lab::start(&dir.join(name), program, &shape)?;
        Ok(Subject { name, mounts: [lab.mount(1), lab.mount(shape.clients)], lab: Some(lab), _juicefs: None })
    }
}

impl Drop for Subject {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.lab.take().map(Lab::down) {
            eprintln!("cannot remove the cluster {}: {error:#}", self.name);
        }
    }
}
