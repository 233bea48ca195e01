//! `holdfast node stretch`.

use anyhow::{anyhow, bail, ensure};
use status::admin::{AdminAnswer, AdminRequest};
use status::stretch::{Stretch, StretchChange, StretchReport, ZoneReport};
use status::text::count;

use crate::args::StretchArgs;
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::escaped;

/// Makes the change that the flags ask for, if any, and shows the result.
pub async fn run(server: &Server, args: &StretchArgs) -> anyhow::Result<()> {
    let change = change(args)?;
    ensure!(
        change.is_none() || server.kubernetes().is_none(),
        "the operator manages stretch mode; set the chart value cluster.stretch, or spec.stretch of the Cluster"
    );
    let before = if args.off { ask(server, None).await? } else { None };
    let report = ask(server, change).await?;
    for line in before.iter().flat_map(|before| steps_after_off(before)) {
        note(escaped(&line));
    }
    match report {
        report if args.json => print_json(&report),
        None => print_line("stretch mode is off"),
        Some(report) => {
            print(zone_table(&report))?;
            notes(&report).iter().try_for_each(|line| print_line(escaped(line)))
        }
    }
}

async fn ask(server: &Server, change: Option<StretchChange>) -> anyhow::Result<Option<Box<StretchReport>>> {
    let AdminAnswer::Stretch { report } = server.ask(AdminRequest::Stretch { change }).await? else {
        bail!(UNEXPECTED)
    };
    Ok(report)
}

/// What is left to do after stretch mode was turned off in this state.
fn steps_after_off(before: &StretchReport) -> Vec<String> {
    let [a, b] = &before.zones;
    let mut steps = Vec::new();
    let nodes = a.nodes_online + b.nodes_online;
    if nodes < 3 {
        steps.push(format!(
            "volumes with four copies now need three storage nodes, and their writes wait with {nodes} online; add nodes, or run \
             `holdfast policy set VOLUME --redundancy replica:2` for each"
        ));
    }
    for zone in [a, b].into_iter().filter(|zone| zone.replicas > 0 && zone.replicas_online == 0) {
        steps.push(format!(
            "the metadata replicas of zone {} still count for the majority; if they will not return, run `holdfast metadata remove`",
            zone.name
        ));
    }
    steps
}

fn change(args: &StretchArgs) -> anyhow::Result<Option<StretchChange>> {
    let Some(witness_zone) = args.witness_zone.clone() else {
        return Ok(args.off.then_some(StretchChange::Off));
    };
    let zones = args.zones.clone().try_into();
    let zones = zones.map_err(|_| anyhow!("--zones needs exactly two zones, as in `--zones east,west`"))?;
    Ok(Some(StretchChange::On(Stretch { zones, witness_zone })))
}

fn zone_table(report: &StretchReport) -> Table {
    let mut table = Table::new(&["ZONE", "ROLE", "STORAGE NODES", "METADATA REPLICAS", "STATE"]);
    let state = |zone: &ZoneReport| match zone {
        _ if zone.is_down() => "unreachable",
        ZoneReport { is_behind: true, .. } => "catching up",
        ZoneReport { leads: true, .. } => "leads",
        _ => "follows",
    };
    let [a, b] = &report.zones;
    for (zone, role) in [(a, "data"), (b, "data"), (&report.witness, "witness")] {
        let nodes =
            if zone.nodes == 0 { "-".into() } else { format!("{} of {}", zone.nodes_online, zone.nodes) };
        let replicas = format!("{} of {}", zone.replicas_online, zone.replicas);
        table.row([zone.name.clone(), role.into(), nodes, replicas, state(zone).into()]);
    }
    table
}

fn notes(report: &StretchReport) -> Vec<String> {
    let mut lines: Vec<String> =
        report.weaknesses().iter().map(|weakness| weakness.to_problem().message).collect();
    if lines.is_empty() {
        let but =
            if report.volumes_with_fewer_copies > 0 { ", but a volume with one copy does not" } else { "" };
        lines.push(format!("the cluster survives the loss of any one zone, or of the link{but}"));
    }
    if report.volumes_with_fewer_copies > 0 {
        lines.push(format!(
            "fewer than two copies in each data center: {}; to change one, run `holdfast policy set VOLUME --redundancy replica:{}`",
            count(report.volumes_with_fewer_copies as u64, "volume"),
            Stretch::COPIES
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::{StretchReport, ZoneReport, steps_after_off};

    #[test]
    fn turning_it_off_without_a_data_center_names_the_next_steps() {
        let zone = |nodes_online, replicas_online| ZoneReport {
            nodes_online,
            replicas: 2,
            replicas_online,
            ..ZoneReport::default()
        };
        let steps = |zones| steps_after_off(&StretchReport { zones, ..StretchReport::default() });
        assert!(steps([zone(2, 2), zone(2, 2)]).is_empty());
        assert_eq!(steps([zone(4, 2), zone(0, 0)]).len(), 1);
        let both = steps([zone(2, 2), zone(0, 0)]);
        assert!(both[0].contains("writes wait") && both[1].contains("metadata remove"), "{both:?}");
    }
}
