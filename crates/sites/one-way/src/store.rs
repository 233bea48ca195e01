//! Stores a page at the secondary. Its payload becomes extents at once, and its records are applied when their turn has come.

mod chunks;
mod moves;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use namespace::replication::{Action, Import, PAYLOAD_MAX, RECORDS_MAX, Record};
use namespace::{Command, Envelope, ExtentRow, Reply, VolumeInfo};
use parking_lot::{Mutex, MutexGuard};
use types::{Errno, Feature};

use self::chunks::{Chunks, Recent};
use self::moves::Moves;
use crate::error::text;
use crate::group::{Group, explain};
use crate::protocol::Delivery;
use crate::receive::{Attempt, Turn};
use crate::{Error, ErrorKind, Intake, Paths, Replicator, gaps, intents, values};

/// The session in which a transfer writes a volume's extents.
pub(crate) struct Writer {
    intake: Intake,
    recent: Mutex<Recent>,
    moves: tokio::sync::Mutex<Moves>,
    /// A page with data is applied. Unless it is a repair, all names precede it in the stream, so each file is in its final place.
    has_all_names: AtomicBool,
}

impl Writer {
    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock()
    }
}

impl Replicator {
    pub(crate) async fn store(
        &self,
        attempt: &Attempt,
        turn: &Turn<'_>,
        page: Delivery,
    ) -> Result<(), Error> {
        check_limits(&page)?;
        let Delivery { volume: position, cursor, next, mut records, parts } = page;
        let (group, volume) = (&attempt.group, &attempt.group.member(position)?.volume);
        let (writer, mut paths) =
            (&attempt.writers[position as usize], Paths::read(&self.site, volume.id).await?);
        let (has_data, is_last, mut chunks) = (!parts.is_empty(), next.is_none(), Chunks::default());
        let (has_gaps, is_repair) =
            (gaps::first_unreadable(&records).is_some(), next.as_ref() == Some(&cursor));
        let mut result = Ok(());
        let needs_key = intents::has_decrypted(&records) || values::need_key(volume, &records);
        if has_data || has_gaps || needs_key || paths.has_labels() {
            let writer = writer.get_or_try_init(|| self.attach(group, volume)).await?;
            if needs_key {
                intents::encrypt(&writer.intake.extents, &mut records)?;
                values::encrypt(&writer.intake.extents, &mut records)?;
            }
            if has_data {
                chunks = self.divide(writer, turn, &mut paths, &records, &parts).await?;
                result = chunks.seal(&writer.intake).await;
            }
            if has_gaps && result.is_ok() {
                result = chunks.seal_placeholder(&records, &writer.intake).await;
            }
        }
        drop(parts);
        if result.is_ok() {
            result = turn.wait(&*self.site.clock).await;
        }
        if let (Some(writer), Ok(())) = (writer.get(), &result) {
            if writer.intake.has(Feature::ArrivalPolicies) {
                chunks.share_recent(&writer.recent());
            }
            if paths.has_labels() {
                result = writer.moves.lock().await.note(&paths, cursor.is_empty(), &records).await;
            }
        }
        if result.is_ok() {
            let extents = chunks.lay_out(&mut records);
            let import = Import { point: attempt.point, volume: volume.id, cursor, next, records, extents };
            // Without an answer, the extents may be in use. The sweep decides when the session has ended.
            let ran = self.try_run(group, Action::Import(import)).await?;
            result = ran.map(drop).map_err(|errno| match errno {
                // An older extent was freed after it was found. The next attempt writes a new one.
                Errno::EINVAL | Errno::ESTALE if chunks.is_sharing() => Error::interrupted(),
                errno => explain_import(errno, volume),
            });
        }
        let Some(writer) = writer.get() else { return result };
        let unused = chunks.finish(result.is_ok(), &writer.intake, &mut writer.recent());
        self.discard(&writer.intake, &unused).await;
        let due = writer.recent().take_due(is_last || result.is_err());
        writer.intake.index(&due).await;
        result?;
        writer.has_all_names.fetch_or(has_data && !is_repair, Relaxed);
        paths.assume(BTreeMap::new());
        if is_last && paths.has_labels() && writer.moves.lock().await.need_review(&paths).await {
            writer.intake.request_review().await;
        }
        Ok(())
    }

    /// The chunks of a page, with their policies and the older extents that have their bytes.
    async fn divide(
        &self,
        writer: &Writer,
        turn: &Turn<'_>,
        paths: &mut Paths,
        records: &[Record],
        parts: &[Vec<u8>],
    ) -> Result<Chunks, Error> {
        if !paths.is_empty() && !writer.has_all_names.load(Relaxed) {
            turn.wait(&*self.site.clock).await?;
            let link = |record: &Record| match *record {
                Record::Link { dir, ino, .. } => Some((ino, dir)),
                _ => None,
            };
            paths.assume(records.iter().rev().filter_map(link).collect());
        }
        writer.intake.extents.follow(&paths.options);
        let mut chunks = Chunks::of(records, parts, paths, &writer.intake).await?;
        paths.assume(BTreeMap::new());
        if writer.intake.has(Feature::ArrivalPolicies) {
            chunks.share_recent(&writer.recent());
            chunks.share_indexed(&writer.intake).await?;
        }
        Ok(chunks)
    }

    async fn attach(&self, group: &Group, volume: &VolumeInfo) -> Result<Writer, Error> {
        let attach =
            Action::Attach { volume: volume.id, node: self.site.node, incarnation: self.site.incarnation };
        match self.run(group, attach).await? {
            Reply::Session(session) => {
                let intake =
                    Intake::new(&self.site, session, self.site.extents(volume, Some(session)).await?);
                let (recent, moves, has_all_names) = Default::default();
                Ok(Writer { intake, recent, moves, has_all_names })
            }
            other => Err(other.unexpected("a request to open a session").into()),
        }
    }

    /// Frees extents that no row refers to, so that they do not fill the disks before the next sweep.
    async fn discard(&self, Intake { session, extents, .. }: &Intake, unused: &[ExtentRow]) {
        if unused.is_empty() {
            return;
        }
        for extent in unused {
            extents.discard(extent).await;
        }
        let settled = extents.settled();
        let command = Command::Settle { volume: session.volume, session: session.session, settled };
        if self.site.service.call(Envelope { slot: None, command }).await.is_ok() {
            extents.report_discarded(settled);
        }
    }
}

fn check_limits(Delivery { records, parts, .. }: &Delivery) -> Result<(), Error> {
    let fits = records.len() <= RECORDS_MAX
        && parts.len() <= records.len()
        && parts.iter().all(|part| !part.is_empty())
        && parts.iter().map(Vec::len).sum::<usize>() <= PAYLOAD_MAX;
    if intents::has_encrypted(records) {
        return Err(Error::malformed("a page has an intent that is encrypted with the other site's key"));
    }
    if fits { Ok(()) } else { Err(Error::malformed("a page exceeds the limits of the stream")) }
}

fn explain_import(errno: Errno, volume: &VolumeInfo) -> Error {
    let name = text(&volume.name);
    match errno {
        Errno::EAGAIN => explain(errno),
        Errno::ENOSPC => {
            Error::new(ErrorKind::NoSpace, format!("the secondary's volume {name} is full; resize it"))
        }
        _ => Error::malformed(format!(
            "the stream for volume {name} has an invalid record ({errno}); nothing of its page was applied"
        )),
    }
}
