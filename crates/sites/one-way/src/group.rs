//! The commands and queries of one replication.

use std::time::Duration;

use clock::Clock;
use meta_client::MetaService;
use namespace::replication::{
    Action, Member, Page, Replication, ReplicationAnswer, ReplicationChange, ReplicationQuery,
};
use namespace::{Answer, AnswerError, Command, Envelope, Reply, SNAPSHOTS_MAX, SnapshotAnswer};
use types::{Errno, VolumeId};

use crate::{Error, ErrorKind};

/// The pause while the metadata service reclaims or rolls back.
const PAUSE: Duration = Duration::from_millis(50);

/// How long one call waits for background work.
const PATIENCE: Duration = Duration::from_secs(20);

/// A replication as it was read.
pub struct Group {
    name: String,
    /// Its state.
    pub state: Replication,
    /// Its volumes, in order.
    pub members: Vec<Member>,
}

/// The outer error says that there is no answer, and the inner one is a refusal.
pub type Ran = Result<Result<Reply, Errno>, Error>;

impl Group {
    /// Reads the replication with this name.
    ///
    /// # Errors
    /// It does not exist, or the metadata service does not answer.
    pub async fn read(service: &dyn MetaService, name: &str) -> Result<Group, Error> {
        match ask(service, ReplicationQuery::State(name.into())).await? {
            ReplicationAnswer::State(state, members) => {
                Ok(Group { name: name.into(), state: *state, members })
            }
            other => Err(AnswerError::mismatch("a query for a replication", &other).into()),
        }
    }

    /// The volume at a position that the peer has sent.
    pub(crate) fn member(&self, position: u32) -> Result<&Member, Error> {
        self.members
            .get(position as usize)
            .ok_or_else(|| Error::malformed("the replication has no such volume"))
    }

    /// Runs a command, and waits for the background work before and after it. The refusal is `EAGAIN` if that takes long.
    pub async fn run(&self, service: &dyn MetaService, clock: &dyn Clock, mut action: Action) -> Ran {
        let deadline = clock.elapsed() + PATIENCE;
        while clock.elapsed() < deadline {
            let reply = send(service, &self.name, &self.state.volumes, action.clone()).await?;
            match reply {
                Ok(Reply::Left(_)) if !matches!(action, Action::Resync(_)) => action = Action::Advance,
                Ok(Reply::Left(_)) | Err(Errno::EAGAIN) => {}
                Ok(Reply::Fenced) => return Err(Error::interrupted()),
                reply => return Ok(reply),
            }
            if reply != Ok(Reply::Left(1)) {
                clock.sleep(PAUSE).await;
            }
        }
        Ok(Err(Errno::EAGAIN))
    }
}

pub(crate) async fn send(service: &dyn MetaService, name: &str, volumes: &[VolumeId], action: Action) -> Ran {
    let command = Command::from(ReplicationChange { name: name.into(), volumes: volumes.to_vec(), action });
    let envelope = Envelope { slot: None, command };
    let reply = if envelope.command.is_essential() {
        service.call_promised(envelope)
    } else {
        service.call(envelope)
    };
    Ok(match reply.await? {
        Reply::Failed(errno) => Err(errno),
        reply => Ok(reply),
    })
}

pub(crate) async fn ask(
    service: &dyn MetaService,
    query: ReplicationQuery,
) -> Result<ReplicationAnswer, Error> {
    match service.read(query.into()).await? {
        Answer::Snapshots(SnapshotAnswer::Replication(answer)) => Ok(answer),
        Answer::Failed(errno) => Err(explain(errno)),
        other => Err(other.unexpected("a query for a replication").into()),
    }
}

/// The answer to a [`ReplicationQuery::Export`] or a [`ReplicationQuery::ExportGap`].
pub(crate) async fn export(service: &dyn MetaService, query: ReplicationQuery) -> Result<Page, Error> {
    match ask(service, query).await? {
        ReplicationAnswer::Page(page) => Ok(page),
        other => Err(AnswerError::mismatch("a query for an export", &other).into()),
    }
}

/// The refusals that mean the same for all commands.
pub(crate) fn explain(errno: Errno) -> Error {
    match errno {
        Errno::ENOENT => {
            Error::new(ErrorKind::NotFound, "the replication or one of its volumes does not exist")
        }
        Errno::EAGAIN | Errno::EBUSY => {
            Error::unavailable("a volume is still being rolled back, cleared or counted; try again shortly")
        }
        Errno::ESTALE => Error::unavailable("the snapshot was replaced by a newer one; try again"),
        Errno::EMLINK => Error::new(
            ErrorKind::NoSpace,
            format!("a volume has reached the limit of {SNAPSHOTS_MAX} snapshots; delete some"),
        ),
        Errno::EOPNOTSUPP => Error::new(
            ErrorKind::Refused,
            "release 0.1 does not support replication; upgrade all metadata replicas and agents first",
        ),
        errno => Error::malformed(format!("the metadata service refused the request: {errno}")),
    }
}
