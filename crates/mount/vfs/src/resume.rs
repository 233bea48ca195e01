//! Failover: a mount goes on with what an earlier engine had accepted.

use arena::Record;
use namespace::{Answer, Attr, Lease, Query};
use types::{BLOCK, Dseq, Errno, Ino};

use crate::errno;
use crate::space::Charge;
use crate::vfs::{Parts, Vfs};
use crate::write::extend_run;

/// Inodes that one question answers.
const PAGE: u32 = 1024;

impl Vfs {
    /// A mount over the arena of an engine that is dead, and a session whose commands are all at the service
    /// ([`meta_client::WriteBackClient::resume`]). Extents must be numbered above those of every engine before.
    ///
    /// On return everything that was accepted shows, and is flushed as this engine's own; what a commit has taken, or
    /// is not needed, is gone. Dropping the future leaves the arena to the next engine.
    ///
    /// # Errors
    /// If the service does not answer, or the arena is not that of the session. What was accepted stays in the arena.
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

    /// Takes over all records of the arena, none of which this engine has accepted.
    pub(crate) async fn adopt_all(&self) -> Result<(), Errno> {
        for dirty in self.arena.dirty(usize::MAX) {
            self.adopt(dirty.ino).await?;
        }
        Ok(())
    }

    /// Inodes without a name that are kept for the kernel.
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
                // The thread that has just made one may not have run since, and the kernel not know it yet: it stays.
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

    /// Takes over the records of an inode.
    async fn adopt(&self, ino: Ino) -> Result<(), Errno> {
        let attr = match self.volume.ask(Query::GetAttr { volume: self.volume.id(), ino }).await {
            Ok(Answer::Attr(attr)) => attr,
            Ok(other) => return Err(errno::of_wrong_answer(&other)),
            // It was deleted, and the records were to go next.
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
        let mut state = node.state();
        state.grant = Some(attr.grant);
        for record in left {
            let range = record.range();
            let (run, growth) =
                extend_run(state.charged_run, (range.start / BLOCK, range.end.div_ceil(BLOCK)));
            let charge = Charge::of(&range, growth, label, owners).with_tags(self.is_encrypted());
            // There was room for it when it was accepted, and nothing of that was given to others.
            match self.charge_new(charge, 0) {
                true => self.add_charge(&mut state.charge, charge),
                false => tracing::warn!(ino = ino.0, "cannot reserve space again for recovered writes"),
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

/// Whether a commit has taken it. A file gets a new grant only when all records of the one before are taken.
fn is_mapped(record: &Record, attr: &Attr) -> bool {
    record.grant < attr.grant || (record.grant == attr.grant && record.dseq <= attr.applied)
}
