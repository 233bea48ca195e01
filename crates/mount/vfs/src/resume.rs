//! Engine failover: a new engine continues with the writes that the previous engine had buffered.

use arena::Record;
use namespace::{Answer, Attr, Lease, Query};
use types::{BLOCK, Dseq, Errno, Ino};

use crate::errno;
use crate::space::Charge;
use crate::vfs::{Parts, Vfs};
use crate::write::extend_run;

/// How many inodes one query returns.
const PAGE: u32 = 1024;

impl Vfs {
    /// Creates a mount from the arena of a dead engine, and a session whose journaled commands are all
    /// durable ([`meta_client::WriteBackClient::resume`]). New extents must get higher IDs than those of all
    /// previous engines.
    ///
    /// On return all buffered writes are visible, and are flushed like this engine's own. Writes that were
    /// already committed, or whose file is deleted, are freed. Dropping the future leaves the arena usable by
    /// the next engine.
    ///
    /// # Errors
    /// If the service does not answer, or the arena does not belong to the session. The buffered writes stay
    /// in the arena.
    #[border::boxed]
    pub async fn resume(parts: Parts) -> Result<Vfs, Errno> {
        let mut vfs = Vfs::new(parts);
        vfs.table.was_before();
        vfs.resumed = true;
        let inherited = crate::shared::inherited_replies(&vfs.arena).map_err(|error| {
            tracing::error!(%error, "cannot read the replies of earlier sessions");
            Errno::EIO
        })?;
        vfs.volume.session.inherit_replies(inherited);
        vfs.space.refresh(&vfs.volume).await?;
        match vfs.leases() {
            // A write lease is returned only after the file's records are gone.
            Some(leases) => {
                vfs.arena.dirty(usize::MAX).iter().for_each(|dirty| leases.inherit(dirty.ino, Lease::Write))
            }
            None => vfs.find_nameless().await?,
        }
        vfs.recover_writes().await?;
        Ok(vfs)
    }

    /// Adopts all buffered writes in the arena. None of them may have been accepted by this engine.
    pub(crate) async fn adopt_all(&self) -> Result<(), Errno> {
        for dirty in self.arena.dirty(usize::MAX) {
            self.adopt(dirty.ino).await?;
        }
        Ok(())
    }

    /// Finds the nameless inodes that the session keeps alive for the kernel.
    async fn find_nameless(&self) -> Result<(), Errno> {
        let info = self.volume.session.info();
        let mut after = Ino(0);
        loop {
            let query = Query::Pinned { volume: info.volume, session: info.session, after, max: PAGE };
            let found = match self.volume.ask(query).await? {
                Answer::Inodes(found) => found,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            for ino in &found {
                let node = self.node(*ino);
                node.state().set_nameless();
                let attr = self.known_attr(&node).await?;
                // Skip an untouched `O_TMPFILE` file. Its creating thread may not have run since, so the
                // kernel may not know the inode yet, and it must be kept.
                if attr.ctime != attr.btime || self.arena.summary(*ino).is_some() {
                    self.found_nameless().push(*ino);
                }
            }
            match found.last() {
                Some(last) if found.len() == PAGE as usize => after = *last,
                _ => return Ok(()),
            }
        }
    }

    /// Adopts an inode's buffered writes: frees those that are committed, and reserves space for the rest.
    async fn adopt(&self, ino: Ino) -> Result<(), Errno> {
        let attr = match self.volume.ask(Query::GetAttr { volume: self.volume.id(), ino }).await {
            Ok(Answer::Attr(attr)) => attr,
            Ok(other) => return Err(errno::of_wrong_answer(&other)),
            // The file was deleted, and the previous engine died before it freed the writes.
            Err(Errno::ESTALE) => return self.free(ino, Dseq(u64::MAX)),
            Err(error) => return Err(error),
        };
        let records = self.arena.records(ino, Dseq(u64::MAX));
        let mapped = records.iter().take_while(|record| is_mapped(record, &attr)).count();
        let (mapped, left) = records.split_at(mapped);
        if let Some(last) = mapped.last() {
            self.free(ino, last.dseq)?;
        }
        if left.iter().any(|record| record.grant != attr.grant) {
            tracing::error!(
                ino = ino.0,
                "buffered writes carry a write grant that does not match the file's"
            );
            return Err(Errno::EIO);
        }
        if left.is_empty() {
            return Ok(());
        }
        let node = self.node(ino);
        let label = self.label_of(&node).await?;
        if label != Ino(0) {
            self.quotas.refresh(&self.volume, ino).await?;
        }
        let owners = self.volume.allowances.owners_of(&attr);
        node.state().grant = Some(attr.grant);
        let mut path = None;
        for record in left {
            let range = record.range();
            let (run, growth) =
                extend_run(node.state().charged_run, (range.start / BLOCK, range.end.div_ceil(BLOCK)));
            let charge = Charge::of(&range, growth, label, owners).with_tags(self.is_encrypted());
            // Skip the check of the limits: the write fit when it was accepted, and that space was not given
            // to anyone else.
            let charged = self.charge_new(charge, 0).then_some(charge);
            // Only if necessary, because the policy may wait for the lease of a mount that is starting too.
            if charged.is_none() && path.is_none() {
                path = Some(self.path_disks(ino).await);
            }
            let mut state = node.state();
            match charged.or_else(|| self.try_charge_path(path.flatten()?, charge, 0)) {
                Some(charge) => self.add_charge(&mut state.charge, charge),
                None => tracing::warn!(ino = ino.0, "cannot reserve space again for recovered writes"),
            }
            state.charged_run = run;
            if record.kill_priv {
                state.kill_priv = Some(record.dseq);
            }
            if record.times_set {
                state.set_times(record.dseq);
            }
        }
        Ok(())
    }

    fn free(&self, ino: Ino, through: Dseq) -> Result<(), Errno> {
        self.arena.mapped(ino, through).map(drop).map_err(|failed| errno::of_memory(&failed))
    }
}

/// Whether a buffered write is already committed. A file gets a new grant only after all writes of the
/// previous grant are committed.
fn is_mapped(record: &Record, attr: &Attr) -> bool {
    record.grant < attr.grant || (record.grant == attr.grant && record.dseq <= attr.applied)
}
