//! What a token admits and refuses, and that its secret stays secret.

use std::path::Path;

use anyhow::ensure;

use super::{INIT, JOIN, Site};
use crate::harness::machines::DEADLINE;
use crate::harness::wait;
use crate::system::{Run, Tally};

/// Searches the output of all commands, a backup, and the files of all members for the token's secret and the CA's key.
const FIND_SECRETS: &str = "
    for words in status 'token list' 'cert status'; do holdfast $words --json --data /var/lib/metadata; done
    holdfast metadata backup backup --data /var/lib/metadata
    grep -qa token/$(cut -d . -f 2 /run/test/token) backup
    { cut -d . -f 3 /run/test/token; sed -n 3p /var/lib/metadata/membership/ca.key; } > secrets
    found=$(grep -rlFf secrets backup /run/test/node-*/output /run/test/node-*/var/lib/*/membership)
    echo $found
    test \"$found\" = /run/test/node-1/var/lib/metadata/membership/ca.key";

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("tokens")?;
    tally.test("join", "admission", || admission(&dir));
    Ok(())
}

fn admission(dir: &Path) -> anyhow::Result<()> {
    let mut site = Site::new(dir, 2)?;
    site.start(1, "metadata", INIT)?;
    race_for_the_last_use(&site)?;

    let refused = |site: &Site, flags: &str, text| {
        site.refuses(2, &format!("holdfast agent --data other {flags}"), text)
    };
    site.token("--role agent")?;
    site.start(2, "agent", "--join $(cat /run/test/token)")?;
    refused(&site, "", "has not joined a cluster")?;
    refused(&site, JOIN, "another data directory is the agent of node node-2")?;
    refused(&site, "--join $(head -c 100 /run/test/token)", "incomplete or mistyped")?;
    refused(&site, "--join $(tail -c +2 /run/test/token)", "neither a token")?;
    site.refuses(2, &Site::command("metadata", JOIN), "not for the role metadata")?;
    site.refuses(2, "holdfast metadata serve --data /var/lib/agent", "has joined as the agent")?;
    site.admin("node revoke banned")?;
    refused(&site, &format!("{JOIN} --node banned"), "is revoked")?;
    site.on(1).run(FIND_SECRETS)?;
    site.admin("token revoke /run/test/token")?;
    refused(&site, &format!("{JOIN} --node new"), "unknown or revoked")?;

    // A member restarts with its revoked token, and without one. It renews a certificate that expires soon.
    site.stop(2, "agent")?;
    site.start(2, "agent", JOIN)?;
    site.stop(2, "agent")?;
    site.on(2).run(
        "cd /var/lib/agent/membership
         holdfast cert create . --ca /run/test/node-1/var/lib/metadata/membership --role agent --node node-2 --days 1",
    )?;
    let file = site.on(2).path("/var/lib/agent/membership/tls.crt");
    let short_lived = std::fs::read(&file)?;
    site.start(2, "agent", "")?;
    wait::until(DEADLINE, "renewed the certificate", || Ok(std::fs::read(&file)? != short_lived))?;

    // Another cluster answers at the token's address.
    site.token("")?;
    site.stop(1, "metadata")?;
    site.on(1).run("mv /var/lib/metadata /var/lib/first")?;
    site.start(1, "metadata", INIT)?;
    refused(&site, &format!("{JOIN} --node new"), "has another CA than expected")
}

fn race_for_the_last_use(site: &Site) -> anyhow::Result<()> {
    site.token("--role agent --uses 1")?;
    let racer = |n| {
        site.on(2).spawn(&format!(
            "exec holdfast agent --data r{n} --node r{n} --listen 10.0.0.2:0 --capacity 256MiB {JOIN}"
        ))
    };
    let mut winners = 0;
    for mut job in (0..6).map(racer).collect::<anyhow::Result<Vec<_>>>()? {
        if job.wait_ready().is_ok() {
            winners += 1;
            site.on(2).stop(job)?;
        } else {
            ensure!(job.printed().contains("has no uses left"), "{}", job.printed());
        }
    }
    let listed = site.admin("token list")?;
    ensure!(winners == 1 && listed.contains("used-up  1 of 1"), "{winners} agents have joined:\n{listed}");
    Ok(())
}
