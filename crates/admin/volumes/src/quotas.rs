//! Quota requests: the command that each stands for, and the reports that answer it.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use meta_client::MetaService;
use namespace::{Account, Answer, CAP_XATTR, Command, Cred, Query, QuotaInfo, Usage, VolumeInfo, XattrMode};
use status::quota::{
    OWNERS_MAX, Owner, OwnerKind, OwnerLimits, OwnerReport, OwnerState, Page, UsageReport, What,
};
use status::{QuotaReport, QuotaState};
use types::{Accounting, Errno, Ino, Nanos, VolumeId};

/// The most directory quotas in a page or a scrape.
const LISTED_MAX: u32 = 10_000;

/// The mount commands for a request, in order; none if it only reads.
pub fn commands(what: &What) -> Vec<Command> {
    let (ino, name, cred) = (Ino::ROOT, CAP_XATTR.to_vec(), Cred { uid: 0, gid: 0 });
    let limit_root = |inodes| Command::SetQuota { dir: ino, bytes: None, inodes: Some(inodes) };
    let command = match *what {
        // No interruption leaves a cap without its mark.
        What::Cap { inodes: Some(cap) } => {
            let (value, mode) = (cap.to_string().into_bytes(), XattrMode::Set);
            return vec![Command::SetXattr { ino, name, value, mode, cred }, limit_root(cap)];
        }
        What::Cap { inodes: None } => {
            return vec![limit_root(u64::MAX), Command::RemoveXattr { ino, name, cred }];
        }
        What::Set { dir, bytes, inodes } => Command::SetQuota { dir: Ino(dir), bytes, inodes },
        What::Remove { dir } => Command::RemoveQuota { dir: Ino(dir) },
        What::SetOwner {
            owner,
            limits: OwnerLimits { bytes, soft_bytes, inodes, soft_inodes, grace_seconds },
        } => {
            let limits = namespace::OwnerLimits { bytes, soft_bytes, inodes, soft_inodes, grace_seconds };
            Command::OwnerQuota(stored(owner), Some(limits))
        }
        What::RemoveOwner { owner } => Command::OwnerQuota(stored(owner), None),
        What::List | What::Owners { .. } => return Vec::new(),
    };
    vec![command]
}

/// Whether a request goes on after one of its commands has failed. A volume that has no room for the mark still gets its cap.
pub fn is_harmless(command: &Command, errno: Errno) -> bool {
    matches!(
        (command, errno),
        (Command::SetXattr { .. }, Errno::ENOSPC | Errno::EDQUOT)
            | (Command::RemoveXattr { .. }, Errno::ENODATA)
    )
}

async fn is_capped(service: &dyn MetaService, volume: &VolumeInfo) -> anyhow::Result<bool> {
    let Some(quota) = limit(volume.limit_inodes) else { return Ok(false) };
    let mark =
        ask(service, Query::GetXattr { volume: volume.id, ino: Ino::ROOT, name: CAP_XATTR.to_vec() }).await?;
    Ok(matches!(mark, Answer::Bytes(cap) if cap == quota.to_string().as_bytes()))
}

/// The answer to a request whose command has been run, or was `refused` with the name of an errno.
#[border::boxed]
pub async fn page(
    service: &dyn MetaService,
    volume: VolumeId,
    what: &What,
    refused: Option<String>,
) -> anyhow::Result<Page> {
    let info = service.read_volume(Query::Volume { volume }).await;
    let info = info.with_context(|| format!("cannot read volume {volume}"))?;
    let owners = match *what {
        What::Set { .. } | What::Remove { .. } | What::Cap { .. } => Vec::new(),
        What::List => of_owners(service, &info).await?,
        What::SetOwner { owner, .. } | What::RemoveOwner { owner } => {
            owner_reports(service, &info, namespace::rows_of_accounts(volume, &[stored(owner)])).await?
        }
        What::Owners { first, max } => {
            let query = namespace::rows_of_accounts_from(volume, stored(first), max.clamp(1, OWNERS_MAX));
            owner_reports(service, &info, query).await?
        }
    };
    let mut quotas = vec![QuotaReport {
        dir: "/".into(),
        ino: Ino::ROOT.0,
        limit_bytes: Some(info.limit),
        limit_inodes: limit(info.limit_inodes),
        used_bytes: info.used,
        inodes: info.inodes,
        state: QuotaState::Set,
    }];
    quotas.extend(of_directories(service, volume).await?);
    let counted = match info.options.accounting {
        Accounting::Counting(_) => {
            let first = stored(Owner { kind: OwnerKind::Group, id: 0 });
            let groups =
                owner_reports(service, &info, namespace::rows_of_accounts_from(volume, first, OWNERS_MAX))
                    .await?;
            groups.iter().map(|group| group.inodes.used).sum()
        }
        _ => 0,
    };
    let is_capped = is_capped(service, &info).await?;
    Ok(Page {
        refused,
        counting: info.is_counting(),
        inodes: info.inodes,
        counted,
        quotas,
        owners,
        is_capped,
    })
}

/// The users and groups of a volume that have a quota. A volume without any costs no query.
pub async fn of_owners(service: &dyn MetaService, volume: &VolumeInfo) -> anyhow::Result<Vec<OwnerReport>> {
    let index = account_rows(service, volume, namespace::rows_of_quota_owners(volume.id, OWNERS_MAX)).await?;
    let owners: Vec<_> = index.iter().filter_map(|(key, _)| namespace::owner_of_key(key)).collect();
    owner_reports(service, volume, namespace::rows_of_accounts(volume.id, &owners)).await
}

async fn account_rows(
    service: &dyn MetaService,
    volume: &VolumeInfo,
    query: Query,
) -> anyhow::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    if !volume.options.accounting.has_quotas() {
        return Ok(Vec::new());
    }
    service.read_rows(query).await.context("cannot list the quotas")
}

async fn owner_reports(
    service: &dyn MetaService,
    volume: &VolumeInfo,
    query: Query,
) -> anyhow::Result<Vec<OwnerReport>> {
    let accounts = namespace::accounts(&account_rows(service, volume, query).await?)?;
    let now = Nanos(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as i64);
    let is_counting = volume.options.accounting.is_changing();
    let report = |(owner, account): (namespace::Owner, Account)| {
        let usage = |usage: Usage| UsageReport {
            used: usage.used,
            soft_limit: limit(usage.soft),
            limit: limit(usage.hard),
            grace_ends: account.grace_ends(&usage).map(|end| end.0.max(0) as u64 / 1_000_000_000),
        };
        OwnerReport {
            owner: reported(owner),
            has_quota: account.has_quota,
            grace_seconds: account.grace_seconds,
            bytes: usage(account.bytes),
            inodes: usage(account.inodes),
            state: if is_counting { OwnerState::Counting } else { state_of(&account, now) },
        }
    };
    Ok(accounts.into_iter().map(report).collect())
}

fn state_of(account: &Account, now: Nanos) -> OwnerState {
    let usages = [account.bytes, account.inodes];
    match usages.iter().filter_map(|usage| account.grace_ends(usage)).min() {
        _ if usages.iter().any(|usage| usage.used >= usage.hard) => OwnerState::Full,
        Some(end) if end <= now => OwnerState::Expired,
        Some(_) => OwnerState::Grace,
        None => OwnerState::Ok,
    }
}

fn stored(owner: Owner) -> namespace::Owner {
    let kind = match owner.kind {
        OwnerKind::User => namespace::OwnerKind::User,
        OwnerKind::Group => namespace::OwnerKind::Group,
    };
    namespace::Owner { kind, id: owner.id }
}

fn reported(owner: namespace::Owner) -> Owner {
    let kind = match owner.kind {
        namespace::OwnerKind::User => OwnerKind::User,
        namespace::OwnerKind::Group => OwnerKind::Group,
    };
    Owner { kind, id: owner.id }
}

/// The quotas of a volume's directories.
pub async fn of_directories(service: &dyn MetaService, volume: VolumeId) -> anyhow::Result<Vec<QuotaReport>> {
    let query = Query::Quotas { volume, after: Ino(0), max: LISTED_MAX };
    let quotas = service.read_quotas(query).await.context("cannot list the quotas")?;
    let mut reports = Vec::with_capacity(quotas.len());
    for quota in quotas {
        // One whose directory was removed just now is none any more.
        if let Answer::Bytes(path) = ask(service, Query::Path { volume, ino: quota.dir }).await? {
            reports.push(report(&quota, &path));
        }
    }
    Ok(reports)
}

async fn ask(service: &dyn MetaService, query: Query) -> anyhow::Result<Answer> {
    service.read(query).await.context("cannot query the metadata service")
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
