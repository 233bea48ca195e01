//! A cluster with copied certificate files switches to tokens. Its metadata is then restored with the CA, and without it.

use std::path::Path;

use anyhow::ensure;

use super::{INIT, JOIN, Site, items};
use crate::system::{Run, Tally};

const ISSUE: &str = "
    cd /run/test; holdfast cert create-ca ca
    for n in 1 2 3; do holdfast cert create metadata-$n --ca ca --role metadata --node node-$n; done
    for role in agent operator; do holdfast cert create $role --ca ca --role $role --node node-2; done";

const REPLICAS: &str = "10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400";

const READ: &str = "seq 100000 | cmp /mnt/shared/file";

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("recovery")?;
    tally.test("join", "switch-and-restore", || restore(&mut switch(&dir)?));
    Ok(())
}

fn switch(dir: &Path) -> anyhow::Result<Site> {
    let mut site = Site::new(dir, 3)?;
    site.on(1).run(ISSUE)?;
    for n in 1..=3 {
        site.start(
            n,
            "metadata",
            &format!("--certs /run/test/metadata-{n} --listen 10.0.0.{n}:7400 --replicas {REPLICAS}"),
        )?;
    }
    site.start(2, "agent", &format!("--certs /run/test/agent --metadata {REPLICAS} --listen 10.0.0.2:7401"))?;
    site.start(2, "client", &format!("--certs /run/test/operator --metadata {REPLICAS}"))?;
    site.on(2).run("seq 100000 > /mnt/shared/file; sync /mnt/shared/file")?;
    site.refuses(1, "holdfast token create --data /var/lib/metadata", "was started with --certs")?;

    for n in 1..=3 {
        site.stop(n, "metadata")?;
        site.start(n, "metadata", &format!("--init --ca /run/test/ca --listen 10.0.0.{n}:7400"))?;
        site.leader_of_three()?;
    }
    site.until("cert status", "listed all members", |report| items(&report["members"]).count() == 5)?;
    site.refuses(1, "holdfast cert rotate-ca --data /var/lib/metadata", "uses copied certificate files")?;
    site.token("--role agent,operator")?;
    for role in ["agent", "client"] {
        site.stop(2, role)?;
        site.refuses(
            2,
            &Site::command(role, &format!("{JOIN} --node other")),
            "was not created by node other",
        )?;
        site.start(2, role, JOIN)?;
    }
    site.on(2).run(READ)?;
    Ok(site)
}

fn restore(site: &mut Site) -> anyhow::Result<()> {
    // The backup names a CA that no longer exists when it is restored.
    let first = site.settled(5)?;
    site.on(site.leader_of_three()?)
        .run("holdfast metadata backup /run/test/backup --data /var/lib/metadata")?;
    site.on(site.leader_of_three()?).run("holdfast node revoke node-3 --data /var/lib/metadata")?;
    site.refuses(
        1,
        "holdfast cert rotate-ca --data /var/lib/metadata",
        "the revoked node node-3 has a metadata replica",
    )?;
    site.on(site.leader_of_three()?).run("holdfast node admit node-3 --data /var/lib/metadata")?;
    site.admin("cert rotate-ca --wait")?;
    let second = site.settled(5)?;
    site.on(1).run("mkdir ca; cp /var/lib/metadata/membership/ca.* ca")?;

    for has_ca in [true, false] {
        site.stop(2, "client")?;
        for node in 1..=3 {
            site.stop(node, "metadata")?;
            site.on(node).run("rm -r /var/lib/metadata")?;
        }
        let with_ca = format!("{INIT} --ca ca");
        site.refuses(1, &Site::command("metadata", &with_ca), "restore a backup there first")?;
        site.admin("metadata restore /run/test/backup")?;
        site.start(1, "metadata", if has_ca { &with_ca } else { INIT })?;
        ensure!(site.admin("token list --json")?.trim() == "[]", "the restore has brought tokens back");
        site.token("--role metadata,agent,operator")?;
        (2..=3).try_for_each(|node| site.start(node, "metadata", JOIN))?;
        if !has_ca {
            site.on(2).run("holdfast cert rejoin /run/test/token --data /var/lib/agent")?;
        }
        site.start(2, "client", if has_ca { "" } else { JOIN })?;
        site.on(2).run(READ)?;
        let now = site.settled(5)?;
        ensure!(now != first && (now == second) == has_ca, "the cluster has the wrong CA");
    }

    // A replica that has lost its directory returns under its name.
    site.leader_of_three()?;
    site.stop(3, "metadata")?;
    site.on(3).run("rm -r /var/lib/metadata")?;
    site.refuses(3, &Site::command("metadata", JOIN), "holdfast cert forget node-3")?;
    site.forget(3, 1)?;
    site.start(3, "metadata", JOIN)?;
    site.settled(5)?;
    site.leader_of_three().map(drop)
}
