//! Stores a page at the secondary. Its payload becomes extents at once, and its records are applied when their turn has come.

use std::sync::Arc;

use extents::{Extents, SealError, margin_of};
use futures_util::{StreamExt, stream};
use namespace::replication::{Action, Import, PAYLOAD_MAX, RECORDS_MAX};
use namespace::{Command, Envelope, ExtentRow, Reply, SessionInfo, VolumeInfo};
use types::{BLOCK, Errno, PathPolicy};

use crate::error::text;
use crate::group::{Group, explain};
use crate::protocol::{Delivery, WINDOW};
use crate::receive::{Attempt, Turn};
use crate::site::EXTENTS_AT_ONCE;
use crate::{Error, ErrorKind, Replicator, intents};

/// The session in which a transfer writes a volume's extents.
pub(crate) struct Writer {
    session: SessionInfo,
    extents: Arc<Extents>,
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
        let writer = &attempt.writers[position as usize];
        if intents::has_decrypted(&records) {
            intents::encrypt(
                &writer.get_or_try_init(|| self.attach(group, volume)).await?.extents,
                &mut records,
            )?;
        }
        let (mut sealed, mut result) = (Vec::new(), Ok(()));
        if !parts.is_empty() {
            result =
                writer.get_or_try_init(|| self.attach(group, volume)).await?.seal(parts, &mut sealed).await;
        }
        if result.is_ok() {
            result = turn.wait(&*self.site.clock).await;
        }
        if result.is_ok() {
            let import = Import {
                point: attempt.point,
                volume: volume.id,
                cursor,
                next,
                records,
                extents: sealed.clone(),
            };
            // Without an answer, the extents may be in use. The sweep decides when the session has ended.
            let ran = self.try_run(group, Action::Import(import)).await?;
            result = ran.map(drop).map_err(|errno| explain_import(errno, volume));
        }
        match (writer.get(), &result) {
            (Some(writer), Ok(())) => sealed.iter().for_each(|extent| writer.extents.committed(extent.id)),
            (Some(writer), Err(_)) => self.discard(writer, &sealed).await,
            (None, _) => {}
        }
        result
    }

    async fn attach(&self, group: &Group, volume: &VolumeInfo) -> Result<Writer, Error> {
        let attach =
            Action::Attach { volume: volume.id, node: self.site.node, incarnation: self.site.incarnation };
        match self.run(group, attach).await? {
            Reply::Session(session) => {
                Ok(Writer { session, extents: self.site.extents(volume, Some(session)).await? })
            }
            other => Err(Error::unexpected(other)),
        }
    }

    /// Frees extents that no row refers to, so that failing attempts do not fill the disks before the next sweep.
    async fn discard(&self, Writer { session, extents }: &Writer, sealed: &[ExtentRow]) {
        for extent in sealed {
            extents.discard(extent).await;
        }
        let settled = extents.settled();
        let command = Command::Settle { volume: session.volume, session: session.session, settled };
        if self.site.service.call(Envelope { slot: None, command }).await.is_ok() {
            extents.report_discarded(settled);
        }
    }
}

impl Writer {
    /// Appends the new extents to `sealed`, even if some parts fail.
    async fn seal(&self, parts: Vec<Vec<u8>>, sealed: &mut Vec<ExtentRow>) -> Result<(), Error> {
        let full = || {
            Error::new(ErrorKind::NoSpace, "the secondary's disks are full; add disks or free space there")
        };
        // The margin stays free for the writes that this site's mounts have accepted.
        let needed = margin_of(self.extents.space().total) + (WINDOW * PAYLOAD_MAX) as u64;
        if !self.extents.make_free(needed).await {
            return Err(full());
        }
        let seal = |part: Vec<u8>| async move {
            self.extents.seal_in_pieces(PathPolicy::INHERIT, &part, BLOCK as usize).await
        };
        let mut result = Ok(());
        for outcome in stream::iter(parts).map(seal).buffered(EXTENTS_AT_ONCE).collect::<Vec<_>>().await {
            match outcome {
                Ok(pieces) => sealed.extend(pieces),
                Err(SealError::NoSpace(_)) => result = Err(full()),
                Err(error) => result = Err(Error::unavailable(error)),
            }
        }
        result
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
