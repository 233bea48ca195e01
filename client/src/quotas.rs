//! Lists and changes the quotas of mounted volumes.

use anyhow::Context;
use status::quota::{Page, QuotaRequest};
use volumes::quotas::{command, page};

use crate::mounts::Mounts;

/// Handles a quota request, and returns the volume's quotas after it.
#[border::boxed]
pub async fn handle(mounts: &Mounts, request: &QuotaRequest) -> anyhow::Result<Page> {
    let QuotaRequest { volume, what } = request;
    let one = mounts.all().into_iter().find(|one| one.name == *volume);
    let one = one.with_context(|| format!("volume {volume} is not mounted"))?;
    let refused = match command(what) {
        Some(command) => one.mount.change_quota(command).await.err().map(|errno| errno.to_string()),
        None => None,
    };
    page(mounts.service(), one.volume, what, refused).await
}
