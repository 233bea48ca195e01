//! `holdfast console`: serves the web console on loopback, with the user's own access to the API.

use std::net::Ipv4Addr;
use std::process::ExitCode;

use anyhow::Context;
use daemon::runtime::on_this_thread;
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Response};
use status::api::WhoAmI;
use tokio::net::TcpListener;
use web_console::{Backend, CODE_LIFETIME};

use crate::args::ConsoleArgs;
use crate::output::{note, print_line};
use crate::server::Server;

/// Serves until a signal ends the process.
pub fn run(args: &ConsoleArgs) -> anyhow::Result<ExitCode> {
    let (server, port) = (Server::of(&args.server)?, args.port.unwrap_or(0));
    on_this_thread()?.block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener =
            listener.with_context(|| format!("cannot listen on port {port}; choose another --port"))?;
        // A wrong directory or kubeconfig is an error here, not in the browser.
        server.fetch::<WhoAmI>("/api/v1/whoami").await?;
        let minutes = CODE_LIFETIME.as_secs() / 60;
        note(format!("open this link within {minutes} minutes; Ctrl-C stops the console"));
        note("a link works once, and a new one for another browser then appears");
        web_console::serve(listener, server).await.context("cannot serve the console")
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
        Server::send(self, method, path_and_query, body).await.map_err(|error| crate::sentence(&error))
    }

    fn show_link(&self, link: &str) {
        print_line(link).unwrap_or_else(note);
    }
}
