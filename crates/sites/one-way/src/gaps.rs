//! Data that the primary cannot read. It must not stop the other files, and the secondary must not get wrong bytes for it.
//!
//! 1. The primary sends an `Unreadable` record in place of the data.
//! 2. The secondary maps the range to a placeholder, so that reads fail there as they do at the primary. It now has a *gap*. The
//!    point is still crash-consistent, which it would not be with an older version of the file.
//! 3. If the range is rewritten or deleted, the next round closes the gap like any other change.
//! 4. A repair changes no row, so no round would list it. Instead, the secondary answers each offer with some of its gaps. The primary
//!    sends those that it can read now, before the first page.
//!
//! The secondary's part in the metadata is in `namespace::replication`.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use extents::Extents;
use futures_util::{StreamExt, stream};
use meta_client::MetaService;
use namespace::replication::{GAPS_MAX, Gap, Record, ReplicationAnswer, ReplicationQuery, Role, Source};
use namespace::wire::{DecodeError, Reader, Wire};
use namespace::{Answer, AnswerError, Query, VolumeInfo};
use types::{Feature, Ino, VolumeId};

use crate::error::text;
use crate::group::{self, Group};
use crate::protocol::Delivery;
use crate::send::Listed;
use crate::site::EXTENTS_AT_ONCE;
use crate::{Error, ErrorKind, Replicator, Site};

/// A summary reads this many pages of each volume's gaps.
const PAGES_COUNTED: usize = 4;

/// It reads up to this many until it has found a gap. The entries of closed gaps must not hide an open one: they are deleted in the
/// background, and a promoted site keeps those that its base still has.
const PAGES_SEARCHED: usize = 64;

/// How long a round may spend on trying to read gaps. A read waits for as long as its disks are away.
const RETRY_TIME: Duration = Duration::from_secs(10);

/// An inode and an offset.
pub(crate) type Position = (Ino, u64);

const START: Position = (Ino(0), 0);

/// The files that a replication could not transfer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SkippedFiles {
    /// How many there are.
    pub count: u64,
    /// The first few, each with its reason.
    pub named: Vec<String>,
}

impl SkippedFiles {
    /// The most files that are named.
    pub const NAMED_MAX: usize = 3;

    /// The named files and the number of the others, in one line. `None` if there are none.
    pub fn describe(&self) -> Option<String> {
        let more = self.count.saturating_sub(self.named.len() as u64);
        let more = (more > 0).then(|| format!("and {more} more"));
        (self.count > 0).then(|| self.named.iter().cloned().chain(more).collect::<Vec<_>>().join("; "))
    }
}

impl Wire for SkippedFiles {
    fn write(&self, out: &mut Vec<u8>) {
        (self.count, Vec::from_iter(self.named.iter().map(|why| why.clone().into_bytes()))).write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<SkippedFiles, DecodeError> {
        let (count, named): (u64, Vec<Vec<u8>>) = Wire::read(from)?;
        Ok(SkippedFiles { count, named: named.iter().take(Self::NAMED_MAX).map(|why| text(why)).collect() })
    }
}

/// Below feature level 2 there are no gaps, and the leader may not know the query.
async fn may_have_gaps(service: &dyn MetaService) -> Result<bool, Error> {
    let answer = service.read(namespace::row_of_level()).await?;
    Ok(namespace::shows_feature(&answer, Feature::ReplicationGaps))
}

async fn list(
    service: &dyn MetaService,
    volume: VolumeId,
    from: Position,
    max: usize,
) -> Result<(Vec<Gap>, Option<Position>), Error> {
    match group::ask(service, ReplicationQuery::Gaps { volume, from, max: max as u32 }).await? {
        ReplicationAnswer::Gaps(gaps, next) => Ok((gaps, next)),
        other => Err(AnswerError::mismatch("a query for gaps", &other).into()),
    }
}

/// The volume and the path of a file.
pub(crate) async fn name(service: &dyn MetaService, volume: &VolumeInfo, ino: Ino) -> String {
    let path = match service.read(Query::Path { volume: volume.id, ino }).await {
        Ok(Answer::Bytes(path)) => text(&path),
        _ => format!("inode {ino}"),
    };
    format!("in volume {}, {path}", text(&volume.name))
}

/// The files that have gaps at this site.
pub(crate) async fn summary(service: &dyn MetaService, group: &Group) -> Result<SkippedFiles, Error> {
    let mut files = SkippedFiles::default();
    if !may_have_gaps(service).await? {
        return Ok(files);
    }
    let advice = match group.state.role {
        Role::Primary | Role::Demoting => {
            "because it arrived incomplete before a promotion; switch back if the former primary can read it, or else \
             restore or delete it"
        }
        Role::Secondary | Role::Promoting => {
            "and its replica is incomplete; restore or delete it at the primary"
        }
    };
    for volume in group.members.iter().map(|member| &member.volume) {
        let (mut next, mut inos) = (Some(START), Vec::<Ino>::new());
        for page in 0..PAGES_SEARCHED {
            let is_searching = files.count == 0 && inos.is_empty();
            let Some(from) = next.filter(|_| page < PAGES_COUNTED || is_searching) else { break };
            let gaps;
            (gaps, next) = list(service, volume.id, from, GAPS_MAX).await?;
            inos.extend(gaps.iter().map(|gap| gap.ino));
        }
        inos.dedup();
        files.count += inos.len() as u64;
        inos.truncate(SkippedFiles::NAMED_MAX - files.named.len());
        for ino in inos {
            let file = name(service, volume, ino).await;
            files.named.push(format!("{file} is damaged, {advice}"));
        }
    }
    Ok(files)
}

/// Reads a page's payload range by range, and turns the `Data` records of damaged ranges into `Unreadable`.
pub(crate) async fn read_around(
    site: &Site,
    extents: &Extents,
    sources: Vec<Source>,
    records: &mut [Record],
) -> Result<Vec<Vec<u8>>, Error> {
    // For each intact range, its position in the payload with and without the damaged ranges.
    let (mut positions, mut old, mut new) = (BTreeMap::new(), 0, 0);
    let mut parts = Vec::new();
    for Source { extent, ranges } in sources {
        let mut part = Vec::new();
        for (start, len) in ranges {
            match site.read(extents, &extent, start..start + len).await {
                Ok(bytes) => {
                    part.extend(bytes);
                    positions.insert(old, new);
                    new += len;
                }
                Err(Error { kind: ErrorKind::Malformed, .. }) => {}
                Err(error) => return Err(error),
            }
            old += len;
        }
        parts.extend((!part.is_empty()).then_some(part));
    }
    for record in records {
        if let Record::Data { ino, offset, len, at } = *record {
            *record = match positions.get(&at) {
                Some(&at) => Record::Data { ino, offset, len, at },
                None => Record::Unreadable(Gap { ino, offset, len }),
            };
        }
    }
    Ok(parts)
}

/// The file of the first `Unreadable` record.
pub(crate) fn first_unreadable(records: &[Record]) -> Option<Ino> {
    records.iter().find_map(|record| if let Record::Unreadable(gap) = record { Some(gap.ino) } else { None })
}

impl Replicator {
    /// The files that have arrived at this site without some of their data.
    pub async fn incomplete_files(&self) -> Result<SkippedFiles, Error> {
        let group = self.group().await?;
        summary(&*self.site.service, &group).await
    }

    /// At the secondary: the gaps that the primary is to try in this round, for each volume. Rounds take them in turn.
    pub(crate) async fn gaps_to_retry(&self, group: &Group) -> Result<Vec<Vec<Gap>>, Error> {
        let (service, mut all) = (&*self.site.service, Vec::new());
        if may_have_gaps(service).await? {
            for &volume in &group.state.volumes {
                let from = self.memory().next_gaps.get(&volume).copied().unwrap_or(START);
                let (gaps, next) = list(service, volume, from, GAPS_MAX / group.members.len()).await?;
                self.memory().next_gaps.insert(volume, next.unwrap_or(START));
                all.push(gaps);
            }
        }
        Ok(all)
    }

    /// At the primary: a page for each of a volume's `gaps` that the point `base` can fill now. These pages leave the cursor empty.
    pub(crate) async fn repairs(
        &self,
        group: &Group,
        position: u32,
        base: u64,
        mut gaps: Vec<Gap>,
    ) -> Result<Vec<Listed>, Error> {
        let volume = &group.member(position)?.volume;
        let extents = self.site.extents(volume, None).await?;
        gaps.truncate(GAPS_MAX);
        let tries: Vec<_> = gaps
            .into_iter()
            .map(|gap| {
                self.repair(
                    position,
                    ReplicationQuery::ExportGap { volume: volume.id, point: base, gap },
                    &extents,
                )
            })
            .collect();
        let deadline = self.site.clock.sleep(RETRY_TIME);
        let (mut tries, mut pages) =
            (pin!(stream::iter(tries).buffer_unordered(EXTENTS_AT_ONCE).take_until(deadline)), Vec::new());
        while let Some(page) = tries.next().await {
            pages.extend(page);
        }
        Ok(pages)
    }

    /// The page that a query lists, if its data can be read. The bytes are read again when it is sent, to bound the memory.
    ///
    /// A repair that fails must not stop the round. A leader of release 0.2, for example, does not know the query.
    async fn repair(&self, position: u32, query: ReplicationQuery, extents: &Arc<Extents>) -> Option<Listed> {
        let found = group::export(&*self.site.service, query).await.ok()?;
        if found.sources.is_empty() || self.site.read_parts(extents, found.sources.clone()).await.is_err() {
            return None;
        }
        let page = Delivery {
            volume: position,
            cursor: Vec::new(),
            next: Some(Vec::new()),
            records: found.records,
            parts: Vec::new(),
        };
        Some(Listed { page, sources: found.sources, extents: Some(Arc::clone(extents)) })
    }
}
