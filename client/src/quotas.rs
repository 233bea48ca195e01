//! Lists and changes the quotas of mounted volumes.

use anyhow::Context;
use status::quota::{Page, QuotaRequest};
use volumes::quotas::{commands, is_harmless, page};

use crate::mounts::Mounts;

/// Handles a quota request, and returns the volume's quotas after it.
#[border::boxed]
pub async fn handle(mounts: &Mounts, request: &QuotaRequest) -> anyhow::Result<Page> {
    let QuotaRequest { volume, what } = request;
    let one = mounts.all().into_iter().find(|one| one.name == *volume);
    let one = one.with_context(|| format!("volume {volume} is not mounted"))?;
    let mut refused = None;
    for command in commands(what) {
        if let Err(errno) = one.mount.change_quota(command.clone()).await
            && !is_harmless(&command, errno)
        {
            refused = Some(errno.to_string());
            break;
        }
    }
    page(mounts.service(), one.volume, what, refused).await
}
