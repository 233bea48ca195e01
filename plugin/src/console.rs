//! `holdfast console`: serves the web console on loopback, with the user's own access to the API.
//!
//! The pages use only the exact forms of identifiers. This process translates them in both directions, so the pages also
//! work with a server of release 0.2.

use std::net::Ipv4Addr;
use std::process::ExitCode;

use admin_api::console::{Backend, CODE_LIFETIME};
use admin_api::{HttpError, exact};
use anyhow::Context;
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Response};
use local_server::runtime::on_this_thread;
use operator::{ClaimPlan, KubeOptions};
use serde_json::Value;
use status::api::WhoAmI;
use tokio::net::TcpListener;

use crate::args::ConsoleArgs;
use crate::output::{note, print_line};
use crate::server::{Server, UNEXPECTED};

const WHOAMI: &str = "/api/v1/whoami";

/// Serves until a signal ends the process.
pub fn run(args: &ConsoleArgs) -> anyhow::Result<ExitCode> {
    let (server, port) = (Server::of(&args.server)?, args.port.unwrap_or(0));
    on_this_thread()?.block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener =
            listener.with_context(|| format!("cannot listen on port {port}; choose another --port"))?;
        // A wrong directory or kubeconfig is an error here, not in the browser.
        server.fetch::<WhoAmI>(WHOAMI).await?;
        let minutes = CODE_LIFETIME.as_secs() / 60;
        note(format!("open this link within {minutes} minutes; Ctrl-C stops the console"));
        note("a link works once, and a new one for another browser then appears");
        admin_api::console::serve(listener, server).await.context("cannot serve the console")
    })?;
    Ok(ExitCode::SUCCESS)
}

impl Backend for Server {
    async fn send(
        &self,
        method: Method,
        path_and_query: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>, String> {
        let sending = async { Server::send(self, method, path_and_query, resolved(body)?).await };
        sending.await.map_err(|error| crate::text::sentence(&error))
    }

    fn complete(&self, path_and_query: &str, answer: Bytes) -> Bytes {
        let completed = match path_and_query {
            WHOAMI => {
                with_context(&answer, self.kubernetes().map(operator::Tunnel::pinned).unwrap_or_default())
            }
            _ => str::from_utf8(&answer).ok().map(|text| exact::add(text).into_owned()),
        };
        completed.map_or(answer, Bytes::from)
    }

    async fn apply_claim_plan(&self, plan: Bytes) -> Result<(), HttpError> {
        let parsed = self.kubernetes().zip(serde_json::from_slice::<ClaimPlan>(&plan).ok());
        let (tunnel, plan) = parsed.ok_or_else(|| HttpError::refused(UNEXPECTED))?;
        let client =
            tunnel.client().await.map_err(|error| HttpError::unavailable(crate::text::sentence(&error)))?;
        plan.apply(&client).await
    }

    fn show_link(&self, link: &str) {
        print_line(link).unwrap_or_else(note);
    }
}

/// A request in which each exact form has its plain field. The server rejects a body that is not JSON.
fn resolved(body: Bytes) -> anyhow::Result<Bytes> {
    let Ok(mut request) = serde_json::from_slice::<Value>(&body) else { return Ok(body) };
    exact::resolve(&mut request)?;
    Ok(request.to_string().into())
}

/// Adds to a [`WhoAmI`] how this process reaches the cluster, which the server cannot know. `None` for an error.
fn with_context(answer: &[u8], options: KubeOptions) -> Option<String> {
    let kubeconfig = options.kubeconfig.map(|file| file.to_string_lossy().into_owned());
    let user = WhoAmI { kubeconfig, context: options.context, ..serde_json::from_slice(answer).ok()? };
    exact::to_string(&user).ok()
}

#[cfg(test)]
mod tests {
    use admin_api::console::Backend;
    use operator::{KubeOptions, Tunnel};
    use serde_json::{Value, json};

    use super::{Server, WHOAMI, resolved};

    fn completed(server: &Server, route: &str, answer: &Value) -> Value {
        serde_json::from_slice(&server.complete(route, answer.to_string().into())).expect("JSON")
    }

    #[test]
    fn the_pages_learn_the_context_even_if_it_is_only_the_current_one() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "apiVersion: v1\nkind: Config\ncurrent-context: east\n").expect("written");
        let operator = json!({"name": "a", "access": "admin", "platform": "kubernetes", "version": "0.1.0",
            "command": "kubectl holdfast", "flags": "--namespace storage"});
        for (given, expected) in [(Some("west"), "west"), (None, "east")] {
            let (kubeconfig, context) = (Some(file.path().to_owned()), given.map(String::from));
            let tunnel = Tunnel::new(KubeOptions { kubeconfig, context, namespace: None }).expect("a tunnel");
            let user = completed(&Server::Kubernetes(Box::new(tunnel)), WHOAMI, &operator);
            assert_eq!((&user["context"], &user["kubeconfig"]), (&json!(expected), &json!(file.path())));
            assert_eq!(user["flags"], "--namespace storage");
        }
    }

    #[test]
    fn a_server_that_knows_no_exact_forms_gets_and_gives_exact_numbers() {
        let (server, number) = (Server::Local("data".into()), (1u64 << 58) + 1);
        let listed = completed(&server, "/api/v1/snapshots", &json!({"items": [{"number": number}]}));
        let request = json!({"number_exact": listed["items"][0]["number_exact"]});
        let sent = resolved(request.to_string().into()).expect("a valid request");
        assert_eq!(serde_json::from_slice::<Value>(&sent).expect("JSON")["number"], number);
        let error = json!({"error": "no leader"});
        assert_eq!(completed(&server, WHOAMI, &error), error);
    }
}
