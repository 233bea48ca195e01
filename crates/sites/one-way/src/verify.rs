//! Compares the content of a common point at both sites. Each site reads its own data, and only digests cross the link.

use std::time::Duration;

use futures_util::future::try_join;
use namespace::replication::{Action, Record, ReplicationQuery};
use namespace::wire::Wire;
use random::Random;
use siphasher::sip::SipHasher13;
use types::{Ino, Nanos};

use crate::error::text;
use crate::group::{self, Group};
use crate::protocol::{DigestRequest, Request, Response};
use crate::site::draw;
use crate::{Error, ErrorKind, Point, Replicator, intents, values};

/// The pages that one request reads.
const PAGES_PER_DIGEST: usize = 64;

/// A pin is released when no verification has used it for this long.
const PIN_IDLE: Duration = Duration::from_secs(600);

/// How often to look for a common point, while rounds replace it.
const PIN_TRIES: usize = 5;

/// The result of a verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verified {
    /// The time of the point, by the primary's clock.
    pub time: Nanos,
    /// The bytes of file data at this site.
    pub bytes: u64,
    /// The names of the volumes that differ.
    pub differing: Vec<String>,
}

/// One site's digest of a volume so far.
struct Progress {
    sum: u128,
    bytes: u64,
    cursor: Option<Vec<u8>>,
}

impl Replicator {
    /// Compares names, attributes, quotas and data of the newest common point. Rounds continue meanwhile.
    ///
    /// # Errors
    /// There is no common point, or a site cannot read it.
    #[border::boxed]
    pub async fn verify(&self) -> Result<Verified, Error> {
        let result = self.compare().await;
        // Pins that stay behind expire.
        let _ = (self.pin(None).await, self.call(Request::Pin(None)).await);
        result
    }

    async fn compare(&self) -> Result<Verified, Error> {
        let mut pinned = self.pin_base().await;
        for _ in 1..PIN_TRIES {
            if pinned.is_err() {
                pinned = self.pin_base().await;
            }
        }
        let (group, point) = pinned?;
        let mut verified = Verified { time: point.time, bytes: 0, differing: Vec::new() };
        for (volume, member) in (0..).zip(&group.members) {
            let request = DigestRequest { point: point.id, volume, seed: draw(), cursor: Vec::new() };
            let [mut ours, mut theirs] =
                [(); 2].map(|()| Progress { sum: 0, bytes: 0, cursor: Some(Vec::new()) });
            // In step, so that neither site's pin expires while the other one reads.
            while ours.cursor.is_some() || theirs.cursor.is_some() {
                try_join(self.extend(&mut ours, &request, true), self.extend(&mut theirs, &request, false))
                    .await?;
            }
            verified.bytes += ours.bytes;
            verified.differing.extend((ours.sum != theirs.sum).then(|| text(&member.volume.name)));
        }
        Ok(verified)
    }

    async fn pin_base(&self) -> Result<(Group, Point), Error> {
        let group = self.group().await?;
        let none = || {
            Error::new(ErrorKind::Refused, "there is no complete snapshot yet; wait for the first transfer")
        };
        let point = group.state.base.clone().ok_or_else(none)?;
        self.pin(Some(point.id)).await?;
        self.call(Request::Pin(Some(point.id))).await?;
        Ok((group, point))
    }

    async fn extend(
        &self,
        progress: &mut Progress,
        request: &DigestRequest,
        is_local: bool,
    ) -> Result<(), Error> {
        let Some(cursor) = progress.cursor.take() else { return Ok(()) };
        let request = DigestRequest { cursor, ..*request };
        let response =
            if is_local { self.digest(request).await } else { self.call(Request::Digest(request)).await };
        let Response::Digest { sum, bytes, next } = response? else { return Err(Error::wrong_response()) };
        progress.sum = progress.sum.wrapping_add(u128::from_le_bytes(sum));
        (progress.bytes, progress.cursor) = (progress.bytes.saturating_add(bytes), next);
        Ok(())
    }

    pub(crate) async fn pin(&self, point: Option<u64>) -> Result<Response, Error> {
        self.memory().pin_used = Some(self.site.clock.elapsed());
        self.run(&self.group().await?, Action::Pin(point)).await.map(|_| Response::Done)
    }

    pub(crate) async fn release_unused_pin(&self, group: &Group) -> Result<(), Error> {
        let is_unused = self.memory().pin_used.is_none_or(|used| used + PIN_IDLE < self.site.clock.elapsed());
        if is_unused && group.state.pinned.is_some() {
            self.run(group, Action::Pin(None)).await?;
        }
        Ok(())
    }

    pub(crate) async fn digest(&self, request: DigestRequest) -> Result<Response, Error> {
        self.memory().pin_used = Some(self.site.clock.elapsed());
        let group = self.group().await?;
        let volume = &group.member(request.volume)?.volume;
        let (mut digest, mut next) = (Digest { seed: request.seed, sum: 0, bytes: 0 }, Some(request.cursor));
        let mut extents = None;
        for _ in 0..PAGES_PER_DIGEST {
            let Some(cursor) = next.take() else { break };
            let (to, max) = (request.point, self.page_size);
            let query = ReplicationQuery::Export { volume: volume.id, from: None, to, cursor, max };
            let mut page = group::export(&*self.site.service, query).await?;
            // An encrypted volume without data may have no key yet.
            let needs_key = intents::has_encrypted(&page.records) || values::need_key(volume, &page.records);
            if extents.is_none() && (!page.sources.is_empty() || needs_key) {
                extents = Some(self.site.extents(volume, None).await?);
            }
            let payload = match &extents {
                Some(extents) => {
                    intents::decrypt(extents, &mut page.records)?;
                    values::decrypt(extents, &mut page.records)?;
                    self.site.read_parts(extents, page.sources).await?.concat()
                }
                None => Vec::new(),
            };
            page.records.iter().for_each(|record| digest.add(record, &payload));
            next = page.next;
        }
        Ok(Response::Digest { sum: digest.sum.to_le_bytes(), bytes: digest.bytes, next })
    }
}

/// A sum that depends neither on the order of records nor on where file data is split, because both differ between sites.
struct Digest {
    seed: u64,
    sum: u128,
    bytes: u64,
}

impl Digest {
    fn add(&mut self, record: &Record, payload: &[u8]) {
        match *record {
            Record::Data { ino, offset, len, at } => {
                self.add_data(ino, offset, &payload[at as usize..][..len as usize])
            }
            Record::Inline { ino, ref bytes } => self.add_data(ino, 0, bytes),
            Record::Zero { .. } => {}
            _ => self.sum = self.sum.wrapping_add(self.hash(record).into()),
        }
    }

    fn hash(&self, value: &impl Wire) -> u64 {
        let mut bytes = Vec::new();
        value.write(&mut bytes);
        SipHasher13::new_with_keys(self.seed, 0).hash(&bytes)
    }

    /// Adds each aligned word of 8 bytes, times a random factor for its position. The parts of a split word add up to the whole.
    fn add_data(&mut self, ino: Ino, offset: u64, data: &[u8]) {
        self.bytes += data.len() as u64;
        let mut aligned = [&[0; 8][..offset as usize % 8], data].concat();
        aligned.resize(aligned.len().next_multiple_of(8), 0);
        let file = self.hash(&ino);
        for (word, index) in aligned.as_chunks().0.iter().zip(offset / 8..) {
            let factor = Random::new(file.wrapping_add(index)).draw();
            self.sum = self.sum.wrapping_add(u128::from(u64::from_le_bytes(*word)) * u128::from(factor));
        }
    }
}
