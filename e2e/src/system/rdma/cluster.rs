//! A cluster whose client reaches its agent over Soft-RoCE. The tests are the functions of `guest.sh`.
//!
//! The metadata service runs on the host, without RDMA, because an emulated processor cannot keep up with all three.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};

use tooling::{setup, shell, tree};

use super::{STAGE, add_device, boot};
use crate::harness::child::OwnedChild;
use crate::harness::guest::{GUEST, HOST, Network};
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
    let run = |line: &str| shell::read(Command::new(holdfast).current_dir(dir).args(line.split(' ')));
    run("cert create-ca ca")?;
    run("cert create metadata --ca ca --role metadata --node host")?;
    run("cert create agent --ca ca --role agent --node guest")?;
    run("cert create client --ca ca --role operator --node guest")?;
    let mut serve = Command::new(holdfast);
    serve.current_dir(dir).args("metadata serve --data data --certs metadata".split(' '));
    serve.arg(format!("--listen={HOST}:7400"));
    // Without the intent log, all synced data goes to the agent.
    serve.env("HOLDFAST_RDMA", "off").env("HOLDFAST_TEST_TUNING", "intent_rate=0");
    serve.stdout(Stdio::null()).stderr(File::create(dir.join("metadata.log"))?);
    OwnedChild::spawn(&mut serve)
}
