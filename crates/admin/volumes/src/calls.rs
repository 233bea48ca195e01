//! Calls to the metadata service that turn an unexpected reply into an error.

use anyhow::{Context, bail};
use meta_client::MetaService;
use namespace::{Command, DiskRow, Envelope, Query, Reply};

/// Every disk that the rows know.
pub async fn disk_rows(service: &dyn MetaService) -> anyhow::Result<Vec<DiskRow>> {
    service.read_disks(Query::Disks).await.context("cannot list the disks")
}

/// Runs a command, and turns a failure reply into an error.
pub async fn call(service: &dyn MetaService, command: Command, what: &'static str) -> anyhow::Result<Reply> {
    match service.call(Envelope { slot: None, command }).await.context(what)? {
        Reply::Failed(errno) => bail!("{what}: {errno}"),
        reply => Ok(reply),
    }
}

/// As [`call`], of one whose reply says no more than that.
pub async fn done(service: &dyn MetaService, command: Command, what: &'static str) -> anyhow::Result<()> {
    call(service, command, what).await.map(|_| ())
}
