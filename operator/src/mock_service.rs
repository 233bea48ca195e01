//! A metadata service for unit tests. It keeps snapshots in memory and records every request that changes something.

use parking_lot::{Mutex, MutexGuard};
use volume_api::{Answer, ErrorCode, Refusal, Request, Snapshot};

use crate::metadata_client::{MetadataError, VolumeService};

/// The service of the cluster `c`.
#[derive(Default)]
pub struct MockService(Mutex<State>);

/// What the service knows.
#[derive(Default)]
pub struct State {
    /// In the order of their volumes and numbers.
    pub snapshots: Vec<Snapshot>,
    /// How changes are refused, if they are.
    pub refusal: Option<ErrorCode>,
    changes: Vec<Request>,
}

fn snapshot(volume: u32, number: u64, name: &str) -> Snapshot {
    Snapshot { volume, number, name: name.to_owned(), created: 5, bytes: 1 << 20, is_flushed: true }
}

impl MockService {
    /// A service with these snapshots: their volumes, numbers and names.
    pub fn with_snapshots(snapshots: &[(u32, u64, &str)]) -> MockService {
        let snapshots =
            snapshots.iter().map(|(volume, number, name)| snapshot(*volume, *number, name)).collect();
        MockService(Mutex::new(State { snapshots, ..State::default() }))
    }

    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The change requests since the last call.
    pub fn changes(&self) -> Vec<Request> {
        std::mem::take(&mut self.state().changes)
    }
}

impl VolumeService for MockService {
    fn cluster_id(&self) -> String {
        "c".to_owned()
    }

    async fn request(&self, request: &Request) -> Result<Answer, MetadataError> {
        let mut state = self.state();
        if let Request::Snapshots { volume, name, after, most } = request {
            let listed = state.snapshots.iter().filter(|one| {
                (one.volume, one.number) > *after
                    && volume.is_none_or(|volume| volume == one.volume)
                    && name.as_ref().is_none_or(|name| *name == one.name)
            });
            return Ok(Answer::Snapshots { snapshots: listed.take(*most as usize).cloned().collect() });
        }
        if let Request::Volume { volume: id } = request {
            let name = format!("volume-{id}");
            let volume =
                serde_json::json!({"id": id, "name": name, "bytes": 1, "used": 0, "free": 1, "inodes": 1});
            return Ok(Answer::Volume(serde_json::from_value(volume).expect("a volume")));
        }
        state.changes.push(request.clone());
        match (state.refusal, request) {
            (Some(kind), _) => Err(Refusal::new(kind, "refused").into()),
            (None, Request::TakeSnapshot { name, volumes }) => {
                state.snapshots = volumes.iter().map(|volume| snapshot(*volume, 1, name)).collect();
                Ok(Answer::Snapshots { snapshots: state.snapshots.clone() })
            }
            (None, _) => Ok(Answer::Done),
        }
    }
}
