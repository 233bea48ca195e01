//! The running server to which `volume`, `job`, `disk`, `node`, `policy` and `scrub` send their requests.

use std::path::PathBuf;

use anyhow::{Context, bail};
use daemon::admin_client::{admin, is_served};
use daemon::data_dir::{admin_socket, must_be_ours};
use serde::Serialize;
use status::admin::{AdminAnswer, AdminRequest, JobReport};

use crate::args::ServerArg;
use crate::output::print_line;
use crate::status::not_serving;

/// The error for an answer of the wrong type.
pub const UNEXPECTED: &str = "unexpected answer from the server; check that it runs the same release";

/// A standalone `holdfast up` or a metadata replica.
pub struct Server {
    /// Its data directory.
    pub data: PathBuf,
    /// Its admin socket.
    pub socket: PathBuf,
}

impl Server {
    /// The server that `--data` names.
    pub fn of(arg: &ServerArg) -> anyhow::Result<Server> {
        let data = arg.data().to_path_buf();
        must_be_ours(&data)?;
        Ok(Server { socket: admin_socket(&data), data })
    }

    /// Sends a request. A refusal is an error.
    pub async fn ask(&self, request: AdminRequest) -> anyhow::Result<AdminAnswer> {
        let answer = admin(&self.socket, request).await;
        if answer.is_err() && !is_served(&self.socket).await {
            return answer.context(not_serving(&self.data).await);
        }
        answer
    }

    /// Sends a request that may start a job. `None` if there is nothing left to do.
    pub async fn start(&self, request: AdminRequest) -> anyhow::Result<Option<JobReport>> {
        match self.ask(request).await? {
            AdminAnswer::Job(job) => Ok(Some(job)),
            AdminAnswer::Done => Ok(None),
            _ => bail!(UNEXPECTED),
        }
    }

    /// Active and recent jobs, oldest first, and their rate limit in bytes per second.
    pub async fn jobs(&self) -> anyhow::Result<(Vec<JobReport>, Option<u64>)> {
        match self.ask(AdminRequest::Jobs).await? {
            AdminAnswer::Jobs { jobs, bytes_per_second } => Ok((jobs, bytes_per_second)),
            _ => bail!(UNEXPECTED),
        }
    }

    /// A command for this server, in backticks, to suggest as the next step.
    pub fn command(&self, words: &str) -> String {
        format!("`holdfast {words} --data {}`", self.data.display())
    }
}

/// Prints a value as one line of JSON.
pub fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    print_line(serde_json::to_string(value).context("cannot encode the output as JSON")?)
}
