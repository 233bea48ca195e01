//! RBAC: each ServiceAccount of Holdfast can do what the manual's table says, and no more.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use tooling::tree;

use super::Outcome;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::release;

const MANUAL: &str = "docs/operate/security.md";

/// What the table of the manual begins with.
const HEAD: &str = "| ServiceAccount | scope | permissions |\n|---|---|---|\n";

/// A namespace in which Holdfast has no rights of its own: those that it has there it has in the whole cluster.
const ELSEWHERE: &str = "default";

/// Where kubelets renew the Leases of their nodes.
const LEASES: &str = "kube-node-lease";

/// Verbs for one thing.
type Right = (String, String);

pub fn run(cluster: &Cluster, _image: &str) -> anyhow::Result<Outcome> {
    // Two accounts are there only while Helm runs their Jobs.
    let hooks = release::accounts_of_hooks(cluster)?;
    cluster.feed(&["apply", "--filename=-"], hooks.as_bytes())?;
    let table = table(cluster);
    cluster.feed(&["delete", "--filename=-"], hooks.as_bytes())?;
    let table = table?;
    let manual = std::fs::read_to_string(tree::root().join(MANUAL)).context("read the manual")?;
    let told =
        manual.split_once(HEAD).map(|(_, rest)| rest.split("\n\n").next().unwrap_or_default().trim_end());
    ensure!(
        told == Some(table.trim_end()),
        "{MANUAL} has another table of rights; this one is right:\n{HEAD}{table}"
    );
    println!("rights: {} rows, as {MANUAL} has them", table.lines().count());
    Ok(Outcome::Passed)
}

/// The rows of the table, by accounts.
fn table(cluster: &Cluster) -> anyhow::Result<String> {
    let names = "--output=jsonpath={.items[*].metadata.name}";
    let accounts = cluster.ask(&["get", "serviceaccounts", "--namespace", NAMESPACE, names])?;
    let baseline = rights(cluster, "default", ELSEWHERE)?;
    let (mut rows, mut without) = (String::new(), Vec::new());
    for account in accounts.split_whitespace().filter(|account| *account != "default") {
        let everywhere: BTreeSet<Right> =
            rights(cluster, account, ELSEWHERE)?.difference(&baseline).cloned().collect();
        let only_in = |namespace: &str| -> anyhow::Result<BTreeSet<Right>> {
            let all = rights(cluster, account, namespace)?;
            Ok(all.difference(&baseline).filter(|right| !everywhere.contains(right)).cloned().collect())
        };
        let (here, leases) = (only_in(NAMESPACE)?, only_in(LEASES)?);
        let places = [("its namespace", &here), ("`kube-node-lease`", &leases), ("the cluster", &everywhere)];
        for (place, rights) in places {
            if !rights.is_empty() {
                rows.push_str(&format!("| `{account}` | {place} | {} |\n", words(rights)));
            }
        }
        if places.iter().all(|(_, rights)| rights.is_empty()) {
            without.push(format!("`{account}`"));
        }
    }
    rows.push_str(&format!("| {} | | nothing |\n", without.join(", ")));
    Ok(rows)
}

/// What an account can do in a namespace, what it can do in all of them included.
fn rights(cluster: &Cluster, account: &str, namespace: &str) -> anyhow::Result<BTreeSet<Right>> {
    let who = format!("--as=system:serviceaccount:{NAMESPACE}:{account}");
    let list = cluster.ask(&["auth", "can-i", "--list", "--no-headers", "--namespace", namespace, &who])?;
    list.lines().map(|line| right(line).with_context(|| format!("{line:?} is no right"))).collect()
}

/// Reads a line: the resource, and in brackets paths, names and verbs.
fn right(line: &str) -> Option<Right> {
    let mut parts = line.split('[');
    let resource = parts.next()?.trim();
    let mut list = || parts.next()?.split(']').next().map(|list| list.split_whitespace().collect::<Vec<_>>());
    let (paths, names, mut verbs) = (list()?, list()?, list()?);
    verbs.sort_unstable();
    let of = if names.is_empty() { String::new() } else { format!(" {}", names.join(", ")) };
    Some((format!("{resource}{}{of}", paths.join(", ")), verbs.join(", ")))
}

/// Resources with the same verbs together.
fn words(rights: &BTreeSet<Right>) -> String {
    let mut by_verbs: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (resource, verbs) in rights {
        by_verbs.entry(verbs).or_default().push(resource);
    }
    let mut all: Vec<String> =
        by_verbs.into_iter().map(|(verbs, resources)| format!("{}: {verbs}", resources.join(", "))).collect();
    all.sort();
    all.join("; ")
}

#[cfg(test)]
mod tests {
    use super::{right, words};

    #[test]
    fn rights_are_read_and_told_by_their_verbs() {
        let lines = [
            "volumes.holdfast.io                 []       []            [watch get]",
            "clusters.holdfast.io                []       []            [get watch]",
            "                                    [/api/*] []            [get]",
            "customresourcedefinitions.x         []       [a b]         [patch]",
        ];
        let rights = lines.iter().map(|line| right(line).expect("a right")).collect();
        assert_eq!(
            words(&rights),
            "/api/*: get; clusters.holdfast.io, volumes.holdfast.io: get, watch; customresourcedefinitions.x a, b: patch"
        );
        assert_eq!(right("nothing"), None);
    }
}
