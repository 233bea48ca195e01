//! `holdfast gateway s3`.

use std::sync::Arc;
use std::time::Duration;

use gateway::Gateway;
use s3_gateway::{Config, TlsFiles};

use super::{Server, Stop};
use crate::args::S3Args;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) async fn start(args: &S3Args, gateway: Arc<Gateway>, stop: Stop) -> anyhow::Result<Server> {
    let tls = args.tls_cert.clone().zip(args.tls_key.clone());
    let config = Config {
        keys: args.keys.clone(),
        tls: tls.map(|(certificate, key)| TlsFiles { certificate, key }),
        domain: args.domain.clone(),
        upload_expiry: DAY * args.upload_expiry_days.into(),
    };
    let server = s3_gateway::Server::new(gateway, config)?;
    let (listener, address) = daemon::startup::listen(args.listen)?;
    let readiness = server.readiness();
    Ok(Server { readiness, ..Server::new(address, server.serve(listener, stop)) })
}
