//! Keeps one machine from starting with metadata that is older than its disks, which would use their IDs again.

use std::path::Path;

use anyhow::{Context, ensure};
use meta_client::MetaService;
use node_agent::NodeAgent;

use crate::advance::Seen;

/// Fails if the disks prove that the data directory `data` is an older copy. Call it before anything writes to them.
#[border::boxed]
pub async fn refuse_outdated(
    data: &Path,
    service: &dyn MetaService,
    agent: &NodeAgent,
) -> anyhow::Result<()> {
    let sessions = Seen::on(agent).sessions;
    let is_outdated = placement::is_outdated(service, &sessions)
        .await
        .context("cannot compare the metadata with the disks")?;
    let data = data.display();
    ensure!(
        !is_outdated,
        "the metadata in {data} is older than the data on its disks, and would destroy that data; put the current data directory \
         back; to continue with this older state instead, run `holdfast metadata backup FILE --data {data}` and then `holdfast \
         metadata restore FILE --data {data}`; see docs/troubleshooting.md#an-older-copy-of-the-metadata"
    );
    Ok(())
}
