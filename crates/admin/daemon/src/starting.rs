//! Tells `holdfast status` what a starting process is waiting for.
//!
//! This has its own socket, because other processes take an open admin socket to mean that the server is running.

use std::path::PathBuf;
use std::time::Instant;

use status::problem::{Code, Problem};
use status::{Report, UpState};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::data_dir::{DataDir, start_socket};
use crate::http::bind_admin;

/// Sends a status document to each caller, until it is dropped.
pub struct Starting {
    step: watch::Sender<String>,
    socket: PathBuf,
    task: JoinHandle<()>,
}

impl Starting {
    /// Starts to report `step`. Requires a tokio runtime. Errors are only logged, because the process can do without this.
    pub fn announce(dir: &DataDir, step: &str) -> Starting {
        let (socket, since) = (start_socket(dir.path()), Instant::now());
        let (cluster, starts) = (dir.identity().cluster, dir.identity().starts);
        let (step, current) = watch::channel(step.to_string());
        let bound = bind_admin(&socket);
        let task = tokio::spawn(async move {
            let warn =
                |error: &anyhow::Error| tracing::warn!(%error, "cannot report the status while starting");
            let Ok(listener) = bound.inspect_err(warn) else { return };
            while let Ok((mut stream, _)) = listener.accept().await {
                let step = Problem::new(Code::Starting, current.borrow().clone());
                let process = Report::of_process(cluster, starts, since);
                let report = Report { state: UpState::Starting, ..process }.with_problems([step]);
                let document = serde_json::to_vec(&report).expect("a report serializes to JSON");
                // It fits into the socket's buffer, and a caller that disconnects is not an error.
                let _ = stream.write_all(&document).await;
            }
        });
        Starting { step, socket, task }
    }

    /// Says what the process is doing or waiting for now.
    pub fn set(&self, step: impl Into<String>) {
        self.step.send_replace(step.into());
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        self.task.abort();
        // The socket may not exist.
        let _ = std::fs::remove_file(&self.socket);
    }
}

#[cfg(test)]
mod tests {
    use status::UpState;

    use super::{DataDir, Starting};
    use crate::admin_client::{ask_starting, read_report};
    use crate::data_dir::lock_holder;

    #[tokio::test]
    async fn a_starting_process_says_what_it_waits_for() {
        let tmp = tempfile::tempdir().expect("a directory");
        let dir = DataDir::create(tmp.path(), 1).expect("created");
        let starting = Starting::announce(&dir, "opening");
        starting.set("waiting for disks");
        let report = read_report(&ask_starting(tmp.path()).await.expect("an answer")).expect("a report");
        assert_eq!((report.state, report.why.as_deref()), (UpState::Starting, Some("waiting for disks")));
        drop(starting);
        assert_eq!(ask_starting(tmp.path()).await, None);
        assert_eq!(lock_holder(tmp.path()), Some(std::process::id()));
        drop(dir);
        assert_eq!(lock_holder(tmp.path()), None);
    }
}
