//! The feature levels that other replicas support. A replica may join only if it supports the level of the rows.

use std::time::Duration;

use crate::message::{Request, Response};
use crate::network::PeerClient;
use crate::rows::RowStore;

const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The highest level that a replica supports; `None` if it does not answer.
pub(super) async fn supported_by(client: &PeerClient, id: u64, address: &str) -> Option<u32> {
    match client.ask(id, address, &Request::Level, ANSWERS_WITHIN).await {
        Ok(Response::Level(level)) => Some(level),
        // Release 0.1 does not know the request.
        Ok(Response::Refused(_)) => Some(0),
        Ok(_) | Err(_) => None,
    }
}

/// Checks that a replica supports the level of `rows`. The error is a message for that replica's log.
///
/// It is harmless if an old replica joins while the level is being raised. It stops at the log entry that raises the
/// level, and refuses snapshots.
pub(super) async fn admit<R: RowStore>(
    client: &PeerClient,
    rows: &R,
    id: u64,
    address: &str,
) -> Result<(), String> {
    let level = rows.feature_level().map_err(|error| error.to_string())?;
    if level == 0 {
        return Ok(());
    }
    match supported_by(client, id, address).await {
        Some(supported) if supported >= level => Ok(()),
        Some(supported) => Err(too_old(level, supported)),
        None => Err(format!(
            "the leader cannot reach this replica at {address}; check its address and the network"
        )),
    }
}

/// The message for a replica whose release does not support the cluster's feature level.
pub(super) fn too_old(level: u32, supported: u32) -> String {
    format!(
        "the cluster is at feature level {level}, but this replica supports only level {supported}; upgrade it"
    )
}
