//! The client of the node's engine: sends requests, and translates refusals to gRPC status codes.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tonic::Status;
use uuid::Uuid;
use volume_api::{Answer, AskError, Client, ErrorCode, Request, Settings, Volume};

use crate::handle::Handle;

/// How long a request waits for an engine that is being replaced. The sidecars time out after 30 s, kubelet after two minutes.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// The engine on this node, whichever serves now.
#[derive(Clone, Debug)]
pub struct Engine {
    client: Client,
}

impl Engine {
    /// The engine that listens in the directory of its `--run`, now or later.
    pub fn new(run: &Path) -> Engine {
        Engine { client: Client::new(&run.join("client.sock")) }
    }

    /// The client of its socket.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a request and waits for its answer; blocks.
    pub fn ask(&self, request: &Request, patience: Duration) -> Result<Answer, Status> {
        self.client.ask(request, patience).map_err(status)
    }

    /// As [`Engine::ask`], but returns UNAVAILABLE after `limit` even if the engine has taken the request.
    pub fn ask_within(&self, request: &Request, limit: Duration) -> Result<Answer, Status> {
        self.client.ask_within(request, limit).map_err(status)
    }

    /// As [`Engine::ask`], for a request whose answer is a volume.
    pub fn ask_volume(&self, request: &Request) -> Result<Volume, Status> {
        match self.ask(request, PATIENCE)? {
            Answer::Volume(volume) => Ok(volume),
            other => Err(unexpected(&other)),
        }
    }

    /// Changes options of a volume; blocks.
    pub fn modify(&self, volume: u32, mut changes: BTreeMap<String, String>) -> Result<(), Status> {
        let ask = |changes| self.ask(&Request::ModifyVolume { volume, changes }, PATIENCE).map(drop);
        let is_invalid = |result: &Result<(), Status>| {
            result.as_ref().is_err_and(|status| status.code() == tonic::Code::InvalidArgument)
        };
        let result = ask(changes.clone());
        // Only an engine that does not know the request, such as one of release 0.2, calls it invalid without any changes.
        if !is_invalid(&result) || !is_invalid(&ask(BTreeMap::new())) {
            return result;
        }
        let settings = Settings::from_values(Settings::NAMES.map(|name| changes.remove(name)));
        if !changes.is_empty() {
            self.ask(&Request::SetPolicy { volume, options: changes }, PATIENCE)?;
        }
        self.ask(&Request::Modify { volume, settings }, PATIENCE).map(drop)
    }

    /// The id of its cluster. Not cached: the node may serve another cluster later.
    pub fn cluster(&self) -> Result<Uuid, Status> {
        self.cluster_within(PATIENCE)
    }

    /// As [`Engine::cluster`], with another time limit. The engine answers without the metadata service.
    pub fn cluster_within(&self, limit: Duration) -> Result<Uuid, Status> {
        match self.ask_within(&Request::Cluster, limit)? {
            Answer::Cluster { id } => id
                .parse()
                .map_err(|_| Status::internal(format!("the engine's cluster id {id:?} is not a UUID"))),
            other => Err(unexpected(&other)),
        }
    }

    /// A volume by its handle.
    pub fn find(&self, handle: Handle) -> Result<Volume, Status> {
        self.check_cluster(handle)?;
        match self.ask_within(&Request::Volume { volume: handle.volume }, PATIENCE)? {
            Answer::Volume(volume) => Ok(volume),
            other => Err(unexpected(&other)),
        }
    }

    /// FAILED_PRECONDITION if the volume is one of another cluster: it may have the number of one that is here.
    pub fn check_cluster(&self, handle: Handle) -> Result<(), Status> {
        let cluster = self.cluster()?;
        if cluster == handle.cluster {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "volume {handle} belongs to another cluster (this node serves {cluster}); if the volume's \
             cluster no longer exists, delete the PersistentVolume"
        )))
    }
}

/// The error for an answer whose type is not that of the request.
pub fn unexpected(answer: &Answer) -> Status {
    Status::internal(format!("unexpected response from the engine: {answer:?}"))
}

/// The gRPC status of a failed request, for the sidecars and kubelet.
pub fn status(error: AskError) -> Status {
    let refusal = match error {
        AskError::Refused(refusal) => refusal,
        AskError::Silent { .. } => {
            return Status::unavailable(format!("{error}; check the holdfast-client pod on this node"));
        }
    };
    let code = match refusal.kind {
        ErrorCode::NotFound => tonic::Code::NotFound,
        ErrorCode::Exists => tonic::Code::AlreadyExists,
        ErrorCode::InUse => tonic::Code::FailedPrecondition,
        ErrorCode::Invalid => tonic::Code::InvalidArgument,
        ErrorCode::Full => tonic::Code::ResourceExhausted,
        ErrorCode::Later => tonic::Code::Unavailable,
        ErrorCode::Failed => tonic::Code::Internal,
    };
    Status::new(code, refusal.why)
}
