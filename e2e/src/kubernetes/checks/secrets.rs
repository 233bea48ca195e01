//! Leaks of secrets: no private key and no token is in what accounts without access to Secrets may read: logs, events,
//! resources.

use anyhow::{Context, ensure};

use super::Outcome;
use super::ours::{self, Part};
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

/// The first characters of every private key and token; keys also as Secrets have them, in base64.
const BEGINNINGS: [&str; 4] =
    ["PRIVATE KEY", "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0", "LS0tLS1CRUdJTiBFQyBQUklWQVRFIEtFWS0", "eyJhbGciOi"];

/// Prints what a pod of ours has to keep to itself.
const OWN: &str = "cat /var/run/holdfast/token /var/run/secrets/kubernetes.io/serviceaccount/token \
                   /var/lib/holdfast/certs/*/*/tls.key /tmp/certificate/tls.key 2> /dev/null; true";

/// Shorter lines and parts are no secret.
const SECRET_MIN: usize = 24;

/// What is looked through beside logs and events. Secrets themselves are where they belong.
const RESOURCES: &str = "clusters.holdfast.io,volumes.holdfast.io,pods,statefulsets,daemonsets,deployments,replicasets,services,\
                         configmaps,serviceaccounts,persistentvolumeclaims,persistentvolumes,csidrivers,storageclasses,jobs,leases";

/// Pieces of the keys and tokens that Holdfast's pods have.
pub fn of_pods(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut secrets: Vec<String> = BEGINNINGS.map(String::from).into();
    for part in Part::ALL.into_iter().filter(|part| *part != Part::Driver) {
        let own = parts(&ours::run(cluster, part, OWN)?);
        ensure!(!own.is_empty(), "{part:?} has no token and no key");
        secrets.extend(own);
    }
    Ok(secrets)
}

pub fn run(cluster: &Cluster, _image: &str) -> anyhow::Result<Outcome> {
    let secrets = of_pods(cluster)?;
    // What this looks for is found where it is.
    let of_cluster =
        ["get", "secrets", "--namespace", NAMESPACE, "--output=json", "--field-selector=type=Opaque"];
    let found = found(&cluster.ask(&of_cluster)?, &secrets);
    ensure!(found.is_some(), "the key of the cluster's authority is not found in its own Secret");

    let mut places = vec![
        ("events".to_owned(), cluster.ask(&["get", "events", "--all-namespaces", "--output=json"])?),
        ("resources".to_owned(), cluster.ask(&["get", RESOURCES, "--all-namespaces", "--output=json"])?),
    ];
    places.extend(logs(cluster)?);
    let mut bytes = 0;
    for (place, text) in &places {
        bytes += text.len();
        if let Some(secret) = self::found(text, &secrets) {
            anyhow::bail!("a secret stands in the {place}: {}…", &secret[..SECRET_MIN.min(secret.len()) / 2]);
        }
    }
    println!(
        "secrets: {} are in none of {} logs, events and resources ({} KiB)",
        secrets.len(),
        places.len(),
        bytes >> 10
    );
    Ok(Outcome::Passed)
}

/// The logs of all containers of ours, those of earlier starts too.
fn logs(cluster: &Cluster) -> anyhow::Result<Vec<(String, String)>> {
    let containers = "--output=jsonpath={range .items[*]}{.metadata.name}{range .spec['initContainers','containers'][*]} {.name}{end}{\"\\n\"}{end}";
    let pods = cluster.ask(&["get", "pods", "--namespace", NAMESPACE, containers])?;
    let mut logs = Vec::new();
    for pod in pods.lines() {
        let (pod, containers) = pod.split_once(' ').context("a pod has containers")?;
        for container in containers.split(' ') {
            let log = ["logs", "--namespace", NAMESPACE, pod, "--container", container];
            logs.push((format!("log of {pod}"), cluster.ask(&log)?));
            // Most had one start.
            if let Ok(earlier) = cluster.ask(&[&log[..], &["--previous"]].concat()) {
                logs.push((format!("earlier log of {pod}"), earlier));
            }
        }
    }
    Ok(logs)
}

/// The lines of keys and the parts of tokens that are unique to them: a token's first part says only how it is signed.
fn parts(texts: &str) -> Vec<String> {
    let lines = texts.lines().filter(|line| !line.starts_with("-----"));
    let parts = lines.flat_map(|line| match line.split('.').collect::<Vec<_>>()[..] {
        [_, claims, signature] => vec![claims, signature],
        _ => vec![line],
    });
    parts.filter(|part| part.len() >= SECRET_MIN).map(str::to_owned).collect()
}

/// A secret that stands in a text.
fn found<'a>(text: &str, secrets: &'a [String]) -> Option<&'a String> {
    secrets.iter().find(|secret| text.contains(secret.as_str()))
}

#[cfg(test)]
mod tests {
    use super::{found, parts};

    #[test]
    fn what_only_its_owner_has_is_looked_for() {
        let (claims, signature, key) = ("c".repeat(30), "s".repeat(30), "k".repeat(64));
        let texts = format!(
            "eyJh.{claims}.{signature}\n-----BEGIN PRIVATE KEY-----\n{key}\nshort==\n-----END PRIVATE KEY-----\n"
        );
        let secrets = parts(&texts);
        assert_eq!(secrets, [claims, signature.clone(), key]);
        assert_eq!(found(&format!("error: token {signature} is old"), &secrets), Some(&signature));
        assert_eq!(found("error: the token is old", &secrets), None);
    }
}
