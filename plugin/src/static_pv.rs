//! `holdfast operator pv`.

use std::process::ExitCode;

use anyhow::Context;
use local_server::runtime::on_workers;
use operator::{Tunnel, static_pv};

use crate::args::OperatorWhat;
use crate::needs_holdfast;
use crate::output::print;

/// Prints the manifests. The other subcommands of `operator` run in Holdfast's pods.
pub fn run(what: &OperatorWhat) -> anyhow::Result<ExitCode> {
    let OperatorWhat::Pv { name, claim, storage_class, secret, no_claim, kube } = what else {
        return Err(needs_holdfast("operator"));
    };
    let (mut options, of_pod) = (kube.options(), std::env::var("POD_NAMESPACE").ok());
    options.namespace = options.namespace.or(of_pod.clone());
    let tunnel = Tunnel::new(options).context("cannot read a kubeconfig")?;
    let manifests = async {
        let client = tunnel.client().await?;
        // In one of Holdfast's pods, the current namespace says nothing about the user's.
        let current_namespace =
            Some(client.default_namespace().to_owned()).filter(|current| of_pod.as_ref() != Some(current));
        let (claim, storage_class, secret) = (claim.clone(), storage_class.clone(), secret.clone());
        let options =
            static_pv::Options { claim, current_namespace, storage_class, secret, no_claim: *no_claim };
        static_pv::manifests(client, tunnel.namespace(), name, &options).await
    };
    print(on_workers()?.block_on(manifests)?)?;
    Ok(ExitCode::SUCCESS)
}
