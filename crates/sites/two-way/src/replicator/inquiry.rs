//! The questions that are no part of a turn: whether a volume is encrypted, and those of a verification.
//!
//! Release 0.2 answers all of them with the error of an invalid message.

use std::hash::{BuildHasher, RandomState};

use namespace::wire_enum;
use one_way::{Error, ErrorKind, frame};
use tokio::sync::OnceCell;
use types::printable;

use super::Replicator;
use crate::algorithm::protocol::{Request, Response};
use crate::algorithm::verify::{self, Difference, Findings, Inspector, Question};
use crate::algorithm::{Error as MergeError, Io, Peer, control};
use crate::error::{of_peer, public, unavailable};
use crate::local::Local;

/// About the volume at `position` among `volumes`. The tags differ from those of a turn's messages.
enum Inquiry {
    Encryption { position: u32, volumes: u32 },
    Verification { position: u32, volumes: u32, question: Question },
}
wire_enum!(Inquiry { 140 => Encryption { position, volumes }, 141 => Verification { position, volumes, question } });

enum Report {
    Failed(Error),
    IsEncrypted(bool),
    Findings(Findings),
}
wire_enum!(Report { 130 => Failed(error), 142 => IsEncrypted(is_encrypted), 143 => Findings(findings) });

impl Replicator {
    /// Compares the files of both sites. Returns the name of each volume that differs, with its first differences.
    ///
    /// # Errors
    /// The first transfer is not complete, or a site cannot be read.
    #[border::boxed]
    pub async fn verify(&self) -> Result<Vec<(String, Vec<Difference>)>, Error> {
        let mut differing = Vec::new();
        for (position, volume) in (0..).zip(&self.volumes) {
            let local = Local::open(&self.site, *volume).await.map_err(public)?;
            let (peer, seed) = (Inspected { replicator: self, position }, RandomState::new().hash_one(0));
            let found = verify::compare(local.for_merge(&self.names), &peer, seed).await.map_err(public)?;
            differing.extend((!found.is_empty()).then(|| (printable(&local.info.name), found)));
        }
        Ok(differing)
    }

    /// `None` if the frame is no inquiry.
    pub(super) async fn answer_inquiry(&self, request: &[u8]) -> Option<Vec<u8>> {
        let inquiry = frame::decode(request).ok()?;
        Some(frame::encode(&self.report(inquiry).await.unwrap_or_else(Report::Failed)))
    }

    async fn report(&self, inquiry: Inquiry) -> Result<Report, Error> {
        match inquiry {
            Inquiry::Encryption { position, volumes } => Ok(Report::IsEncrypted(
                self.open_paired(position, volumes).await?.info.options.is_encrypted(),
            )),
            Inquiry::Verification { position, volumes, question } => {
                let local = self.open_paired(position, volumes).await?;
                let findings = verify::answer(local.for_merge(&self.names), question).await;
                findings.map(Report::Findings).map_err(public)
            }
        }
    }

    /// `None` if the peer does not know the question.
    async fn inquire(&self, inquiry: Inquiry) -> Result<Option<Report>, MergeError> {
        match frame::decode(&self.link.call(frame::encode(&inquiry)).await.map_err(unavailable)?) {
            Ok(Report::Failed(Error { kind: ErrorKind::Malformed, .. })) => Ok(None),
            Ok(Report::Failed(error)) | Err(error @ Error { kind: ErrorKind::Mismatch, .. }) => {
                Err(of_peer(error))
            }
            Ok(report) => Ok(Some(report)),
            Err(_) => Err(MergeError::Malformed("check that its role is arbiter or member")),
        }
    }

    async fn check_encryption(&self, position: u32, local: &Local) -> Result<(), MergeError> {
        let inquiry = Inquiry::Encryption { position, volumes: self.volumes.len() as u32 };
        let theirs = match self.inquire(inquiry).await? {
            Some(Report::IsEncrypted(is_encrypted)) => Some(is_encrypted),
            Some(_) => return Err(MergeError::Malformed("a response of the wrong kind")),
            None => None,
        };
        let ours = local.info.options.is_encrypted();
        let is_new = ours && theirs.is_none() && is_new(local).await?;
        mismatch(&printable(&local.info.name), ours, theirs, is_new)
            .map_or(Ok(()), |why| Err(MergeError::Mismatch(why)))
    }

    /// A receiver of release 0.2 checks nothing, so the sender does, before it lists the first files of an encrypted volume.
    pub(super) async fn check_receiver(
        &self,
        position: u32,
        local: &Local,
        request: &Request,
    ) -> Result<(), MergeError> {
        if matches!(request, Request::Changes(..))
            && local.info.options.is_encrypted()
            && is_new(local).await?
        {
            self.check_encryption(position, local).await?;
        }
        Ok(())
    }
}

/// Whether the peer has yet to merge the first offer.
async fn is_new(local: &Local) -> Result<bool, MergeError> {
    Ok(control::summary(local).await?.synced.is_none())
}

/// Why no file may cross the link. `theirs` is `None` for a peer that cannot tell, with which only a running replication continues.
fn mismatch(volume: &str, ours: bool, theirs: Option<bool>, is_new: bool) -> Option<String> {
    match theirs {
        Some(theirs) => (ours != theirs).then(|| {
            format!(
                "volume {volume} is encrypted at only one site, so nothing is replicated; create the replication again \
                 with volumes that are both encrypted, or neither"
            )
        }),
        None => (ours && is_new).then(|| {
            format!(
                "volume {volume} is encrypted, and a site with release 0.2 cannot confirm that it encrypts too; upgrade \
                 that site's replicator"
            )
        }),
    }
}

/// The peer of a turn, which is asked nothing until both volumes are known to be encrypted, or neither.
pub(super) struct Checked<'a> {
    replicator: &'a Replicator,
    position: u32,
    local: &'a Local,
    peer: &'a dyn Peer,
    has_passed: OnceCell<()>,
}

impl<'a> Checked<'a> {
    pub(super) fn new(
        replicator: &'a Replicator,
        position: u32,
        local: &'a Local,
        peer: &'a dyn Peer,
    ) -> Checked<'a> {
        Checked { replicator, position, local, peer, has_passed: OnceCell::new() }
    }
}

impl Peer for Checked<'_> {
    fn ask(&self, request: Request) -> Io<'_, Response> {
        Box::pin(async {
            self.has_passed
                .get_or_try_init(|| self.replicator.check_encryption(self.position, self.local))
                .await?;
            self.peer.ask(request).await
        })
    }
}

/// One of the peer's volumes, for a verification.
struct Inspected<'a> {
    replicator: &'a Replicator,
    position: u32,
}

impl Inspector for Inspected<'_> {
    fn inspect(&self, question: Question) -> Io<'_, Findings> {
        let (position, volumes) = (self.position, self.replicator.volumes.len() as u32);
        Box::pin(async move {
            match self.replicator.inquire(Inquiry::Verification { position, volumes, question }).await? {
                Some(Report::Findings(findings)) => Ok(findings),
                Some(_) => Err(MergeError::Malformed("a response of the wrong kind")),
                None => {
                    Err(MergeError::Refused("the other site runs release 0.2; upgrade its replicator".into()))
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_cross_the_link_only_if_both_volumes_are_encrypted_or_neither() {
        for (ours, is_new) in [(false, false), (false, true), (true, false), (true, true)] {
            assert_eq!(mismatch("docs", ours, Some(ours), is_new), None);
            assert!(mismatch("docs", ours, Some(!ours), is_new).is_some());
            assert_eq!(mismatch("docs", ours, None, is_new).is_some(), ours && is_new);
        }
    }

    #[test]
    fn a_refusal_of_a_turn_reads_as_the_refusal_of_an_inquiry() {
        let refusal =
            frame::encode(&super::super::Message::Failed(Error::new(ErrorKind::Malformed, "unknown")));
        assert!(matches!(
            frame::decode(&refusal),
            Ok(Report::Failed(Error { kind: ErrorKind::Malformed, .. }))
        ));
        let inquiry = frame::encode(&Inquiry::Encryption { position: 1, volumes: 2 });
        assert_eq!(inquiry[1..10], [140, 1, 0, 0, 0, 2, 0, 0, 0]);
    }
}
