//! Fault injection: whatever of Holdfast is killed, deleted or replaced, pods that use their claims see a pause and
//! nothing else.

use anyhow::{Context, ensure};

use super::ours::{self, Part};
use super::upgrade::Tags;
use super::work::{self, PAUSE_MAX, Work};
use super::{Outcome, nodes};
use crate::kubernetes::cluster::Cluster;

/// What is done to Holdfast; done means that there is another process or pod than before.
type Strike = Box<dyn Fn(&Cluster) -> anyhow::Result<()>>;

/// A fault, and how often it has to be survived.
type Fault = (String, usize, Strike);

pub fn run(cluster: &Cluster, of_pods: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)?.or_else(work::missing) {
        return Ok(Outcome::Skipped(need));
    }
    let tags = match Tags::find(cluster, "kills")? {
        Ok(tags) => tags,
        Err(skipped) => return Ok(skipped),
    };
    let (old, new) = (tags.current.as_str(), tags.other);
    let nodes = nodes::names(cluster)?;
    let mut faults = if nodes.len() == 1 { on_one_node() } else { on_each_node(cluster)? };
    let upgrade = |tag: &str| -> Strike {
        let tag = tag.to_owned();
        Box::new(move |cluster| ours::upgrade(cluster, &tag))
    };
    faults.push(("helm upgrade to another image".to_owned(), 1, upgrade(new)));
    faults.push(("helm upgrade to the first image".to_owned(), 1, upgrade(old)));

    let work = Work::start(cluster, "kills", of_pods, nodes)?;
    let struck = strike_all(cluster, &work, faults);
    // Whatever came of it, the cluster has the image that it had.
    if struck.is_err() {
        ours::upgrade(cluster, old)?;
    }
    struck?;
    work.finish()?;
    Ok(Outcome::Passed)
}

/// Everything that can end where all of Holdfast is on one node.
fn on_one_node() -> Vec<Fault> {
    let delete = |part, by_force| -> Strike { Box::new(move |c| ours::delete(c, part, by_force)) };
    let faults: [(&str, usize, Strike); 11] = [
        ("kill -9 of the engine", 20, Box::new(|c| ours::kill(c, "engine"))),
        ("kill -9 of the holder", 5, Box::new(|c| ours::kill(c, "holder"))),
        ("kill -9 of all in the client's container", 1, Box::new(ours::kill_all)),
        ("client's pod deleted", 1, delete(Part::Client, false)),
        ("driver's pod deleted", 1, delete(Part::Driver, false)),
        ("client's pod deleted by force", 1, delete(Part::Client, true)),
        ("driver's pod deleted by force", 1, delete(Part::Driver, true)),
        ("metadata's pod deleted", 1, delete(Part::Metadata, false)),
        ("agent's pod deleted", 1, delete(Part::Agent, false)),
        ("operator's pod deleted", 1, delete(Part::Operator, false)),
        ("controller's pod deleted", 1, delete(Part::Controller, false)),
    ];
    faults.map(|(name, times, strike)| (name.to_owned(), times, strike)).into()
}

/// Each pod of Holdfast deleted in turn, the next one when all data have their copies again.
fn on_each_node(cluster: &Cluster) -> anyhow::Result<Vec<Fault>> {
    let mut faults = Vec::new();
    for part in Part::ALL {
        for pod in ours::pods(cluster, part)? {
            let name = format!("{}'s pod on {} deleted", part.component(), pod.node);
            let strike = move |cluster: &Cluster| {
                ours::delete_pod(cluster, part, &pod, false)?;
                ours::wait_whole(cluster)
            };
            faults.push((name, 1, Box::new(strike) as Strike));
        }
    }
    Ok(faults)
}

/// Each fault as often as it has to be survived, with a table of the pauses.
fn strike_all(cluster: &Cluster, work: &Work<'_>, faults: Vec<Fault>) -> anyhow::Result<()> {
    println!("| fault | times | median pause | longest |\n|---|---|---|---|");
    let mut too_long = Vec::new();
    for (name, times, strike) in faults {
        let pauses = (0..times).map(|_| work.pause(|| strike(cluster)).with_context(|| name.clone()));
        let mut pauses = pauses.collect::<anyhow::Result<Vec<_>>>()?;
        pauses.sort_by(f64::total_cmp);
        let (median, longest) = (pauses[times / 2], pauses[times - 1]);
        println!("| {name} | {times} | {median:.2} s | {longest:.2} s |");
        if longest > PAUSE_MAX {
            too_long.push(name);
        }
    }
    ensure!(too_long.is_empty(), "pods waited for more than {PAUSE_MAX} s: {}", too_long.join(", "));
    Ok(())
}
