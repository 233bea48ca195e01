//! Which kind of process a data directory belongs to.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use daemon::data_dir::{Identity, sync_dir};

use crate::Service;

/// Exists while `metadata serve` is the last server to have used the directory. The identity cannot tell: a directory
/// that was converted from one machine still lists its disks.
const REPLICA: &str = "replica";

/// Exists in a directory that `holdfast rebuild` has made.
const REBUILT: &str = "rebuilt";

/// Exists in a directory that `holdfast rebuild --read-only` has made, so that no restore replaces its metadata.
const DRILL: &str = "drill";

/// Files that `holdfast up` leaves in its directory, and an agent does not.
const TRACES_OF_UP: [&str; 2] = ["holder.sock.lock", "scrub.json"];

/// The kind of process that uses a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// A standalone `holdfast up`, with its metadata and disks.
    OneMachine,
    /// A metadata replica of a cluster.
    Replica,
    /// An agent: disks without metadata.
    Agent,
    /// A client of a cluster: neither disks nor metadata.
    Client,
}

/// The owner of the directory at `data`, judged by its contents.
pub fn of(data: &Path, identity: &Identity) -> Owner {
    let has = |name: &str| data.join(name).exists();
    let has_metadata = Service::exists(data) || Service::was_cut_off(data);
    match (has_metadata, identity.disks.is_empty()) {
        _ if has(REPLICA) => Owner::Replica,
        (true, true) => Owner::Replica,
        (false, true) => Owner::Client,
        (false, false) if identity.copies > 1 && !TRACES_OF_UP.into_iter().any(has) => Owner::Agent,
        (_, false) => Owner::OneMachine,
    }
}

/// Whether the directory has metadata that only `metadata serve` can run: partitions other than 0, or no partition 0.
pub fn has_partitions(data: &Path) -> bool {
    let has = |partition| Service::exists(&crate::partitions::local::directory(data, partition));
    crate::partitions::Stored::path(data).exists() || (1..namespace::PARTITIONS_MAX).any(has)
}

/// Durably records that the directory belongs to a replica.
pub fn mark_replica(data: &Path) -> anyhow::Result<()> {
    mark(data, REPLICA)
}

/// Durably records that the directory was rebuilt from a bucket.
pub fn mark_rebuilt(data: &Path) -> anyhow::Result<()> {
    mark(data, REBUILT)
}

/// Durably records that the directory was rebuilt for a drill.
pub fn mark_drill(data: &Path) -> anyhow::Result<()> {
    mark(data, DRILL)
}

/// Whether the directory was rebuilt for a drill.
pub fn is_drill(data: &Path) -> bool {
    data.join(DRILL).exists()
}

/// Whether the directory was rebuilt from a bucket, and neither `up` nor `metadata serve` has used it yet.
pub fn is_newly_rebuilt(data: &Path, identity: &Identity) -> bool {
    identity.disks.is_empty() && data.join(REBUILT).exists() && !data.join(REPLICA).exists()
}

fn mark(data: &Path, name: &str) -> anyhow::Result<()> {
    let path = data.join(name);
    if path.exists() {
        return Ok(());
    }
    File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    sync_dir(data)
}

/// Records that a standalone `holdfast up` uses the directory again.
pub fn unmark_replica(data: &Path) -> anyhow::Result<()> {
    let path = data.join(REPLICA);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}
