//! The server on a data directory of this machine: its status, or the reason why it does not answer.

use std::path::Path;
use std::time::Duration;

use admin_api::routes;
use anyhow::bail;
use local_server::admin_client;
use local_server::data_dir::{admin_socket, check_data_dir, lock_holder};
use status::Report;

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// The status of the server that runs on a data directory. Fails if it is still starting.
pub async fn ask(data: &Path) -> anyhow::Result<Report> {
    match ask_text(data).await? {
        Status::Serving(text) => admin_client::read_report(&text),
        Status::Starting(_) => bail!(not_serving(data).await),
    }
}

/// A status document as JSON.
pub enum Status {
    /// The document comes from the admin socket.
    Serving(String),
    /// The server is still starting, and has reported only its progress.
    Starting(String),
}

/// The unparsed status of the server on a data directory, which may still be starting.
pub async fn ask_text(data: &Path) -> anyhow::Result<Status> {
    check_data_dir(data)?;
    let socket = admin_socket(data);
    let asking = async {
        if let Some(text) = admin_client::ask_starting(data).await {
            return Ok(Status::Starting(text));
        }
        match admin_client::ask(&socket, routes::STATUS).await {
            Err(error) if !admin_client::is_served(&socket).await => {
                Err(error.context(not_serving(data).await))
            }
            answer => answer.map(Status::Serving),
        }
    };
    tokio::time::timeout(PATIENCE, asking).await.unwrap_or_else(|_| {
        bail!(
            "the process on {} is running, but did not answer within {PATIENCE:?}; check its log",
            data.display()
        )
    })
}

/// Explains why the admin socket of a data directory is not served.
pub async fn not_serving(data: &Path) -> String {
    let starting =
        admin_client::ask_starting(data).await.and_then(|text| admin_client::read_report(&text).ok()?.why);
    let dir = data.display();
    match (starting, lock_holder(data)) {
        (Some(step), _) => format!("the process on {dir} is still starting: {step}"),
        (None, Some(pid)) => format!(
            "process {pid} is using {dir}, but is not serving: it is starting or stopping, or is an offline command such \
             as `holdfast fsck`; check its log"
        ),
        (None, None) => {
            format!("no `holdfast up`, `agent` or `metadata serve` is running on {dir}; start it first")
        }
    }
}
