//! An exclusive and a shared mount on the running kernel. The tests leave out what this kernel cannot do.

use super::{STAGE, features, kills};
use crate::system::{Run, Tally, coherence, ways};

const EXCLUSIVE: [&str; 2] = ["exclusive features", "exclusive kills"];
const SHARED: [&str; 3] = ["shared features", "shared coherence", "shared kills"];

/// The calls of the coherence test. Its other tests scale with this.
const CALLS: u64 = 300;

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    if EXCLUSIVE.iter().any(|title| tally.selects(title)) {
        exclusive(run, tally)?;
    }
    if SHARED.iter().any(|title| tally.selects(title)) {
        shared(run, tally)?;
    }
    Ok(())
}

fn exclusive(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = run.scratch("exclusive")?;
    ways::PLAIN[0].serve(&scratch, "512MiB", tally, |served, tally| {
        let [calls, killed] = EXCLUSIVE;
        tally.test(STAGE, calls, || features::check(served.mount(), false));
        tally.test(STAGE, killed, || kills::run(run, &scratch, served, served.mount(), true));
        Ok(())
    })
}

fn shared(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (scratch, kernel) = (run.scratch("shared")?, features::running());
    let can_map = kernel >= features::SHARED_MAPS_SINCE;
    let mut tests = vec!["descriptors", "sendfile", "records", "replaced", "created"];
    tests.extend((kernel >= features::TMPFILE_SINCE).then_some("calls"));
    tests.extend(can_map.then_some("mappings"));

    ways::STRICT[0].serve(&scratch, "512MiB", tally, |served, tally| {
        let ([calls, coherent, killed], second) = (SHARED, scratch.join("mnt2"));
        tally.test(STAGE, calls, || features::check(served.mount(), true));
        tally.test(STAGE, coherent, || {
            let mounts = vec![served.mount().to_owned(), second.clone()];
            // An emulated processor makes calls slow.
            let args = coherence::Args { patient: true, ..coherence::Args::new(mounts, CALLS, run) };
            coherence::run(&args.only(&tests))
        });
        tally.test(STAGE, killed, || kills::run(run, &scratch, served, &second, can_map));
        Ok(())
    })
}
