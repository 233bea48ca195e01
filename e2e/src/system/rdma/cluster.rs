//! A cluster whose client reaches its agent over Soft-RoCE. The tests are the functions of `guest.sh`.
//!
//! The metadata service runs on the host, without RDMA, because an emulated processor cannot keep up with all three.

use std::path::Path;

use tooling::{setup, tree};

use super::{STAGE, add_device, boot};
use crate::harness::child::OwnedChild;
use crate::harness::guest::{GUEST, HOST, Network};
use crate::harness::launch::Launcher;
use crate::system::{Run, Tally, fsx};

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (holdfast, scratch) = (std::path::absolute(tree::holdfast())?, run.scratch("cluster")?);
    let network = Network::enter()?;
    let _metadata = start_metadata(&holdfast, &scratch)?;
    let guest = boot(run, &network)?;
    guest.run(&format!("echo '{}' > /run/fsx.toml", fsx::CONFIG))?;
    let prelude = format!(
        "HOLDFAST='{}' FSX='{}' CERTS='{}' METADATA={HOST}:7400 ADDRESS={GUEST}\n{}",
        holdfast.display(),
        setup::program("fsx").display(),
        scratch.display(),
        include_str!("guest.sh")
    );
    guest.run(&format!("cat > /run/guest.sh <<'END'\n{prelude}END"))?;
    let call = |function: &str| -> anyhow::Result<()> {
        let output = guest.run(&format!(". /run/guest.sh; {function}"))?;
        output.lines().for_each(|line| println!("{STAGE}: {line}"));
        Ok(())
    };

    if !tally.prerequisite(STAGE, "detection", || call("detection")) {
        return Ok(());
    }
    tally.test(STAGE, "fsx", || call(&format!("under_fsx {} {}", run.seed, run.count(300, 5_000))));
    tally.test(STAGE, "device removed", || {
        let removed = call(&format!("device_removed rxe0 {}", run.seed));
        add_device(&guest, 1)?;
        removed.and_then(|()| call("until_link rdma ''"))
    });
    tally.test(STAGE, "no libraries", || call("no_libraries").and_then(|()| call("until_link rdma ''")));
    tally.test(STAGE, "no lockable memory", || call("no_memory"));
    tally.test(STAGE, "turned off", || call("turned_off"));
    tally.test(STAGE, "agent without lockable memory", || call("agent_without_memory"));
    Ok(())
}

/// Creates the certificates of all processes in `dir`, and starts the metadata service there.
fn start_metadata(holdfast: &Path, dir: &Path) -> anyhow::Result<OwnedChild> {
    // Without the intent log, all synced data goes to the agent.
    let (launcher, ca) = (Launcher::new(holdfast).tuned("intent_rate=0"), dir.join("ca"));
    launcher.create_ca(&ca)?;
    launcher.certify(&ca, &dir.join("metadata"), "metadata", "host")?;
    launcher.certify(&ca, &dir.join("agent"), "agent", "guest")?;
    launcher.certify(&ca, &dir.join("client"), "operator", "guest")?;
    let mut serve = launcher.command(None);
    serve.current_dir(dir).args("metadata serve --data data --certs metadata".split(' '));
    serve.arg(format!("--listen={HOST}:7400")).env("HOLDFAST_RDMA", "off");
    OwnedChild::spawn_logged(&mut serve, &dir.join("metadata.log"))
}
