//! Faults of one process at a time, for a cluster with one metadata replica and three agents.

use std::fmt;
use std::time::Duration;

use super::target;
use crate::harness::cluster::Lab;
use crate::system::Run;

/// A fault of one process.
#[derive(Clone, Copy)]
pub struct Fault {
    process: &'static str,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Killed,
    Frozen(Duration),
    CutOff(Duration),
}

/// The faults of this run. The gate applies each kind to one agent; the other tiers apply it to every agent.
pub fn plan(run: &Run) -> Vec<Fault> {
    let span = Duration::from_secs(run.count(8, 30));
    let mut faults = vec![Fault { process: "metadata-1", kind: Kind::Killed }; run.size(1, 2, 20)];
    let kinds = [Kind::Killed, Kind::Frozen(span), Kind::CutOff(span)];
    for (number, process) in ["agent-1", "agent-2", "agent-3"].into_iter().enumerate() {
        let of_agent = if run.full { &kinds[..] } else { &kinds[number..=number] };
        faults.extend(of_agent.iter().map(|kind| Fault { process, kind: *kind }));
    }
    faults
}

impl Fault {
    /// Injects the fault, and returns when the process is back.
    pub fn inject(self, lab: &mut Lab) -> anyhow::Result<()> {
        let process = target(self.process)?;
        match self.kind {
            Kind::Killed => lab.kill(&process),
            Kind::Frozen(span) => {
                lab.freeze(&process)?;
                std::thread::sleep(span);
                lab.thaw(&process)
            }
            Kind::CutOff(span) => {
                lab.cut(&process)?;
                std::thread::sleep(span);
                lab.heal(&process)
            }
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Killed => write!(f, "{} killed", self.process),
            Kind::Frozen(span) => write!(f, "{} frozen for {span:?}", self.process),
            Kind::CutOff(span) => write!(f, "{} cut off for {span:?}", self.process),
        }
    }
}
