//! The server of administrative commands: an admin socket with `--data`, and otherwise the operator behind a kubeconfig.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use admin_api::routes::{STATUS, V1};
use admin_api::{exact, shell_word, url_part};
use anyhow::{Context, bail};
use clap::error::ErrorKind;
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Response};
use local_server::admin_client::{self, is_served, read_response, text_of};
use local_server::data_dir::{admin_socket, check_data_dir};
use operator::Tunnel;
use serde::Serialize;
use serde::de::DeserializeOwned;
use status::Report;
use status::admin::{AdminAnswer, AdminRequest, JobReport};
use status::overview::{Claim, Overview};

use crate::advice::keep_context_in_error;
use crate::args::ServerArg;
use crate::local::not_serving;
use crate::output::print_line;
use crate::table::Table;

/// The error for an answer of the wrong type.
pub const UNEXPECTED: &str = "unexpected answer from the server; check that it runs the same release";

/// Where requests go. Use it on one runtime, because it keeps connections.
pub enum Server {
    /// The process on this data directory.
    Local(PathBuf),
    /// The operator.
    Kubernetes(Box<Tunnel>),
}

impl Server {
    /// The server that the flags name. Without `--data` and without a kubeconfig, exits with a usage error.
    pub fn of(arg: &ServerArg) -> anyhow::Result<Server> {
        if let Some(data) = arg.data() {
            return Server::local(data);
        }
        let tunnel = Tunnel::new(arg.kube.options()).unwrap_or_else(|error| {
            let why = format!("either --data <DIR> or a kubeconfig is required: {error}\n");
            clap::Error::raw(ErrorKind::MissingRequiredArgument, why).exit()
        });
        Ok(Server::Kubernetes(Box::new(tunnel)))
    }

    /// The server on a data directory.
    pub fn local(data: &Path) -> anyhow::Result<Server> {
        check_data_dir(data)?;
        Ok(Server::Local(data.to_path_buf()))
    }

    /// Its data directory, if it is local.
    pub fn data(&self) -> Option<&Path> {
        match self {
            Server::Local(data) => Some(data),
            Server::Kubernetes(_) => None,
        }
    }

    /// The way to Kubernetes, if it is the operator.
    pub fn kubernetes(&self) -> Option<&Tunnel> {
        match self {
            Server::Local(_) => None,
            Server::Kubernetes(tunnel) => Some(tunnel),
        }
    }

    /// Sends a request, and returns the response whatever its status.
    pub async fn send(&self, method: Method, route: &str, body: Bytes) -> anyhow::Result<Response<Incoming>> {
        let request = admin_client::request(method, route, body)?;
        match self {
            Server::Local(data) => {
                explained(data, admin_client::exchange(&admin_socket(data), request).await).await
            }
            Server::Kubernetes(tunnel) => tunnel.send(request).await,
        }
    }

    /// The body of a route.
    pub async fn get(&self, route: &str) -> anyhow::Result<String> {
        self.in_context(async { text_of(self.send(Method::GET, route, Bytes::new()).await?).await }).await
    }

    /// Posts to a route, and returns the body of the response.
    pub async fn post(&self, route: &str, body: String) -> anyhow::Result<String> {
        self.in_context(async { text_of(self.send(Method::POST, route, body.into()).await?).await }).await
    }

    /// Streams the body of a route, passing each chunk to `take`.
    pub async fn read(
        &self,
        route: &str,
        take: &mut dyn FnMut(&[u8]) -> std::io::Result<()>,
    ) -> anyhow::Result<()> {
        let reading = async { read_response(self.send(Method::GET, route, Bytes::new()).await?, take).await };
        self.in_context(reading).await
    }

    /// Awaits a request. The operator does not know the user's context, so the commands in its errors get it here.
    async fn in_context<T>(&self, request: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        request.await.map_err(|error| match self.kubernetes() {
            Some(tunnel) => keep_context_in_error(error, tunnel.options()),
            None => error,
        })
    }

    /// The document of a route.
    pub async fn fetch<T: DeserializeOwned>(&self, route: &str) -> anyhow::Result<T> {
        serde_json::from_slice(self.get(route).await?.as_bytes()).context(UNEXPECTED)
    }

    /// Posts a document to a route, and returns that of the response.
    pub async fn call<T: DeserializeOwned>(
        &self,
        route: &str,
        request: &impl Serialize,
    ) -> anyhow::Result<T> {
        let answer = self.post(route, serde_json::to_string(request)?).await?;
        serde_json::from_slice(answer.as_bytes()).context(UNEXPECTED)
    }

    /// The status document.
    pub async fn report(&self) -> anyhow::Result<Report> {
        match self {
            Server::Local(data) => crate::local::ask(data).await,
            Server::Kubernetes(_) => self.fetch(STATUS).await,
        }
    }

    /// The overview as of now.
    pub async fn overview(&self) -> anyhow::Result<Overview> {
        self.fetch(&format!("{V1}overview?fresh=true")).await
    }

    /// A volume, by its name or as `namespace/claim`.
    pub async fn claim(&self, name: &str) -> anyhow::Result<Claim> {
        self.fetch(&format!("{V1}claims/{}", url_part(name))).await
    }

    /// The name of a volume that is given by its name or as `namespace/claim`. Requests accept both; answers have the name.
    pub async fn volume(&self, name: &str) -> anyhow::Result<String> {
        Ok(if name.contains('/') { self.claim(name).await?.volume } else { name.to_owned() })
    }

    /// On Kubernetes, the `namespace/claim` of each volume that has one.
    pub async fn claims(&self) -> anyhow::Result<HashMap<String, String>> {
        let claims = if self.kubernetes().is_some() { self.overview().await?.claims } else { Vec::new() };
        Ok(claims
            .iter()
            .filter(|one| one.claim.is_some())
            .map(|one| (one.volume.clone(), one.title()))
            .collect())
    }

    /// On Kubernetes, puts a column of claims before a table whose rows are about these volumes.
    pub async fn with_claims(
        &self,
        table: Table,
        volumes: impl Iterator<Item = &String>,
    ) -> anyhow::Result<Table> {
        let claims = self.claims().await?;
        Ok(table.led_by("CLAIM", volumes.map(|volume| claims.get(volume)).collect()))
    }

    /// Sends a request. A refusal is an error.
    pub async fn ask(&self, request: AdminRequest) -> anyhow::Result<AdminAnswer> {
        match self {
            Server::Local(data) => {
                explained(data, admin_client::admin(&admin_socket(data), request).await).await
            }
            Server::Kubernetes(_) => {
                let answer = self.post(&format!("{V1}admin"), exact::to_string(&request)?).await?;
                admin_api::decode::answer(answer.as_bytes()).context(UNEXPECTED)
            }
        }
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
        format!("`{}`", self.command_line(words))
    }

    /// The same without backticks.
    pub fn command_line(&self, words: &str) -> String {
        match self {
            Server::Local(data) => format!("holdfast {words} --data {}", shell_word(&data.to_string_lossy())),
            Server::Kubernetes(tunnel) => {
                format!("kubectl holdfast {words} {}", tunnel.flags()).trim_end().to_owned()
            }
        }
    }
}

/// Adds to an error why the admin socket is not served, if it is not.
async fn explained<T>(data: &Path, answer: anyhow::Result<T>) -> anyhow::Result<T> {
    if answer.is_err() && !is_served(&admin_socket(data)).await {
        return answer.context(not_serving(data).await);
    }
    answer
}

/// Prints a value as one line of JSON, with the exact forms of its integers.
pub fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    print_line(exact::to_string(value).context("cannot encode the output as JSON")?)
}
