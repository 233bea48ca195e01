//! Warnings about flags such as `--lock 6m`, which means minutes.

use clap::ArgMatches;
use types::{VolumeOptions, spelling};

/// The warnings about the flags of a command and its subcommands.
pub(super) fn warnings(matches: &ArgMatches) -> Vec<String> {
    let mut all = matches.subcommand().map(|(_, matches)| warnings(matches)).unwrap_or_default();
    for id in matches.ids().map(clap::Id::as_str) {
        let warning = match id {
            "lock" => spelling::lock_warning,
            "schedule" | "grace" | VolumeOptions::SNAPSHOT_SCHEDULE | VolumeOptions::TRASH_RETENTION => {
                spelling::months_warning
            }
            _ => continue,
        };
        all.extend(matches.get_raw(id).into_iter().flatten().filter_map(|text| warning(text.to_str()?)));
    }
    all
}

#[cfg(test)]
mod tests {
    use crate::args::{Args, help};

    #[test]
    fn minutes_get_a_warning_where_months_are_plausible() {
        for (line, count) in [
            ("backup target set vault --lock 6m", 1),
            ("backup target set vault --lock 6mo", 0),
            ("backup plan create main --volume v --schedule 1d:7,1w:4,1m:12", 1),
            ("backup plan set main --schedule 1min:12", 0),
            ("volume create v --snapshot-schedule 1m:12 --trash-retention 3m", 2),
            ("volume set v --snapshot-schedule 15m:4", 0),
            ("quota set v --user 7 --grace 1m", 1),
        ] {
            let matches = help::command::<Args>().try_get_matches_from(format!("holdfast {line}").split(' '));
            assert_eq!(super::warnings(&matches.expect(line)).len(), count, "{line}");
        }
    }
}
