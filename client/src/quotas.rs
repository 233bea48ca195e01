//! Lists and changes the quotas of mounted volumes.

use anyhow::Context;
use namespace::{Answer, Query, QuotaInfo};
use status::quota::{Page, QuotaRequest, What};
use status::{QuotaReport, QuotaState};
use types::{Errno, Ino, VolumeId};

use crate::mounts::Mounts;

/// Quotas that one page lists: it, and a scrape, stay of a bounded size.
const LISTED_MAX: u32 = 10_000;

/// Handles a quota request, and returns the volume's quotas after it.
pub async fn handle(mounts: &Mounts, request: &QuotaRequest) -> anyhow::Result<Page> {
    let QuotaRequest { volume, what } = request;
    let one = mounts.all().into_iter().find(|one| one.name == *volume);
    let one = one.with_context(|| format!("volume {volume} is not mounted"))?;
    let done = match what {
        What::Set { dir, bytes, inodes } => one.mount.set_quota(Ino(*dir), *bytes, *inodes).await,
        What::Remove { dir } => one.mount.remove_quota(Ino(*dir)).await,
        What::List => Ok(()),
    };
    let volume = one.volume(mounts.service()).await?;
    Ok(Page {
        refused: done.err().map(|errno: Errno| errno.to_string()),
        counting: volume.counting != Ino(0),
        inodes: volume.inodes,
        quotas: std::iter::once(QuotaReport {
            dir: "/".into(),
            ino: Ino::ROOT.0,
            limit_bytes: Some(volume.limit),
            limit_inodes: limit(volume.limit_inodes),
            used_bytes: volume.used,
            inodes: volume.inodes,
            state: QuotaState::Set,
        })
        .chain(of_directories(mounts, one.volume).await?)
        .collect(),
    })
}

/// The quotas of a volume's directories.
pub async fn of_directories(mounts: &Mounts, volume: VolumeId) -> anyhow::Result<Vec<QuotaReport>> {
    let quotas = match ask(mounts, Query::Quotas { volume, after: Ino(0), max: LISTED_MAX }).await? {
        Answer::Quotas(quotas) => quotas,
        other => {
            anyhow::bail!("cannot list the quotas: unexpected response from the metadata service: {other:?}")
        }
    };
    let mut reports = Vec::with_capacity(quotas.len());
    for quota in quotas {
        // One whose directory was removed just now is none any more.
        if let Answer::Bytes(path) = ask(mounts, Query::Path { volume, ino: quota.dir }).await? {
            reports.push(report(&quota, &path));
        }
    }
    Ok(reports)
}

async fn ask(mounts: &Mounts, query: Query) -> anyhow::Result<Answer> {
    mounts.service().read(query).await.context("cannot query the metadata service")
}

fn report(quota: &QuotaInfo, path: &[u8]) -> QuotaReport {
    QuotaReport {
        dir: String::from_utf8_lossy(path).into_owned(),
        ino: quota.dir.0,
        limit_bytes: limit(quota.limit_bytes),
        limit_inodes: limit(quota.limit_inodes),
        used_bytes: quota.used_bytes,
        inodes: quota.inodes,
        state: match quota.state {
            namespace::QuotaState::Set => QuotaState::Set,
            namespace::QuotaState::Counting => QuotaState::Counting,
            namespace::QuotaState::Removing | namespace::QuotaState::Removed => QuotaState::Removing,
        },
    }
}

fn limit(limit: u64) -> Option<u64> {
    (limit < u64::MAX).then_some(limit)
}
