//! Queries: a session with a write lease on an inode makes its changes durable before anyone else reads that inode.

use std::collections::BTreeSet;
use std::sync::Arc;

use leases::{Access, Request};
use meta_client::{CallError, MetaFuture};
use namespace::{Answer, Attr, Intent, Query};
use types::{Errno, Ino, SessionId, VolumeId};

use crate::server::Server;
use crate::stalled::Unstored;

impl Server {
    /// Answers a query with every change that any mount has acknowledged, except those that `session` has not sent yet.
    pub(crate) fn read(self: &Arc<Self>, session: Option<SessionId>, query: Query) -> MetaFuture<Answer> {
        let has_writers =
            |volume| self.loaded(volume).is_none_or(|volume| volume.with(|table, _| table.has_writers()));
        if let Query::TestLock { volume, ino, session, .. } = query
            && has_writers(volume)
        {
            let (server, inodes) = (Arc::clone(self), vec![(namespace::lock_lease(ino), Access::Read)]);
            return Box::pin(async move {
                let request = Request { session: Some(session), inodes, ..Request::default() };
                server.volume(volume).await?.admit(request).await?;
                server.common.service.read(query).await
            });
        }
        let Some(target) = query.target().filter(|(volume, _)| has_writers(*volume)) else {
            return self.common.service.read(query);
        };
        let server = Arc::clone(self);
        Box::pin(async move { server.read_after_recalls(session, target, query).await })
    }

    /// Runs a query after the recalls that it needs. A lookup or listing can reveal further inodes, so it is repeated
    /// until every inode in the result had its write lease recalled before the query ran.
    async fn read_after_recalls(
        &self,
        session: Option<SessionId>,
        (volume, ino): (VolumeId, Ino),
        query: Query,
    ) -> Result<Answer, CallError> {
        let volume = self.volume(volume).await?;
        let passes_blocked = !matches!(query, Query::Map { .. });
        if !passes_blocked && volume.is_overdue(ino) {
            return Ok(Answer::Failed(Errno::EIO));
        }
        let (mut cleared, mut next, mut abandoned) = (BTreeSet::new(), vec![ino], Vec::new());
        let mut unstored = Unstored::default();
        loop {
            let inodes = next.iter().map(|ino| (*ino, Access::Read)).collect();
            let contents = if passes_blocked { Vec::new() } else { vec![ino] };
            volume.admit(Request { session, inodes, passes_blocked, contents, ..Request::default() }).await?;
            unstored.collect(&volume, session, &next);
            // Read the intents before the query, because a replay moves them into the inode.
            abandoned.extend(volume.abandoned_intents(&next).await?);
            cleared.extend(next);
            let has_writers = volume.with(|table, _| table.has_writers());
            let mut answer = self.common.service.read(query.clone()).await?;
            next = answer.inodes();
            next.retain(|ino| has_writers && !cleared.contains(ino));
            if next.is_empty() {
                foresee_commits(&mut answer, &abandoned, &unstored);
                return Ok(answer);
            }
        }
    }
}

/// Gives the blocked and stalled files in an answer the attributes that they will have after their commit.
fn foresee_commits(answer: &mut Answer, abandoned: &[Intent], unstored: &Unstored) {
    let foresee = |attr: &mut Attr| {
        abandoned.iter().for_each(|intent| intent.foresee_commit(attr));
        unstored.foresee(attr);
    };
    match answer {
        Answer::Attr(attr) => foresee(attr),
        Answer::Found(found) => found.iter_mut().flatten().for_each(|(attr, _)| foresee(attr)),
        Answer::Entries(entries) => {
            entries.iter_mut().filter_map(|entry| entry.attr.as_mut()).for_each(foresee)
        }
        _ => {}
    }
}
