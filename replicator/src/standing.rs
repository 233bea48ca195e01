//! What each site says about its half of a replication, and what follows from both halves.

use extents::Placement;
use one_way::SkippedFiles;
use serde::{Deserialize, Serialize};
use sites::protocol::Progress;
use status::replication::ReplicationSpec;
use types::ByteSize;

/// The most characters of the other site's text that are shown.
const TEXT_MAX: usize = 2_048;

const NO_PRIMARY: &str = "neither site is the primary; run `holdfast replication promote` at the site that has the \
                          data, with --force if the other was not demoted";

/// One site's own view. It never repeats what the other site's heartbeat has said. Release 0.2 sends none of it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Standing {
    /// These two are only set for a one-way replication.
    pub(crate) is_secondary: bool,
    pub(crate) sizes: Vec<u64>,
    /// Why it makes no progress.
    pub(crate) problem: Option<String>,
    pub(crate) skipped_files: u32,
    /// The first of them, each with its reason.
    pub(crate) skipped: Vec<String>,
}

impl Standing {
    pub(crate) fn with_skipped(self, files: &SkippedFiles) -> Standing {
        let skipped = files.named.iter().take(SkippedFiles::NAMED_MAX).map(|why| text(why)).collect();
        Standing { skipped_files: files.count.try_into().unwrap_or(u32::MAX), skipped, ..self }
    }

    /// Names a primary's own `incomplete` files, unless it has skipped more. No round lists a file that has been incomplete since a
    /// promotion, so the other site would not learn of it otherwise.
    pub(crate) fn with_incomplete(self, incomplete: &SkippedFiles) -> Standing {
        if self.is_secondary || incomplete.count <= u64::from(self.skipped_files) {
            return self;
        }
        self.with_skipped(incomplete)
    }

    /// The reasons and the warning of a [`Progress`]. This site's own problem comes first.
    pub(crate) fn combine(&self, theirs: &Standing, spec: &ReplicationSpec) -> Progress {
        let (site, has_no_primary) = (&spec.site, self.is_secondary && theirs.is_secondary);
        let reported = theirs.problem.as_ref().map(|why| format!("site {site} reports: {}", text(why)));
        let skipped_files = u64::from(self.skipped_files) + u64::from(theirs.skipped_files);
        let mut named: Vec<String> =
            self.skipped.iter().map(|why| format!("skipped at this site: {why}")).collect();
        named.extend(
            theirs
                .skipped
                .iter()
                .take(SkippedFiles::NAMED_MAX)
                .map(|why| format!("skipped at site {site}: {}", text(why))),
        );
        Progress {
            problem: has_no_primary.then(|| NO_PRIMARY.to_owned()).or(self.problem.clone()).or(reported),
            has_no_primary,
            skipped_files,
            skipped: SkippedFiles { count: skipped_files, named }.describe(),
            warning: self.size_warning(theirs, spec),
            ..Progress::default()
        }
    }

    fn size_warning(&self, theirs: &Standing, spec: &ReplicationSpec) -> Option<String> {
        let (primary, secondary) = match (self.is_secondary, theirs.is_secondary) {
            (false, true) => (self, theirs),
            (true, false) => (theirs, self),
            _ => return None,
        };
        let mut pairs = spec.volumes.iter().zip(primary.sizes.iter().zip(&secondary.sizes));
        let (name, (&wanted, &size)) = pairs.find(|(_, (wanted, size))| size < wanted)?;
        Some(format!(
            "volume {name} has {} at the primary, but only {} at the secondary",
            ByteSize(wanted),
            ByteSize(size)
        ))
    }
}

/// Why a transfer that does not move may be waiting: disks that must be written do not answer.
pub(crate) fn silent_disks(placement: &dyn Placement) -> Option<String> {
    let groups = placement.groups();
    let mut slots = groups.iter().flat_map(extents::Group::present);
    slots.any(|(_, slot)| slot.store.as_ref().is_none_or(|store| store.has_failed())).then(|| {
        "the transfer waits for disks that do not answer; check the agents with `holdfast status`".into()
    })
}

/// Text that may come from the other site, made safe for logs and terminals.
fn text(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(TEXT_MAX).collect()
}

#[cfg(test)]
mod tests {
    use extents::{FixedPlacement, Group, Slot};
    use namespace::SlotState;
    use status::replication::ReplicationSpec;
    use types::{Epoch, GroupId};

    use super::{Progress, SkippedFiles, Standing, silent_disks};

    fn seen_from(ours: &Standing, theirs: &Standing) -> Progress {
        let spec = ReplicationSpec { site: "west".into(), volumes: vec!["db".into()], ..Default::default() };
        ours.combine(theirs, &spec)
    }

    fn half(is_secondary: bool, size: u64) -> Standing {
        Standing { is_secondary, sizes: vec![size], ..Standing::default() }
    }

    #[test]
    fn two_secondaries_are_a_problem() {
        let progress = seen_from(&half(true, 1), &half(true, 1));
        assert!(progress.has_no_primary && progress.problem.is_some());
        assert_eq!(seen_from(&half(true, 1), &half(false, 1)).problem, None);
    }

    #[test]
    fn both_sites_warn_of_a_smaller_secondary_only() {
        for (size, is_warned) in [(1, true), (2, false), (3, false)] {
            let (primary, secondary) = (half(false, 2), half(true, size));
            assert_eq!(seen_from(&primary, &secondary).warning.is_some(), is_warned);
            assert_eq!(seen_from(&secondary, &primary).warning.is_some(), is_warned);
        }
    }

    #[test]
    fn the_other_sites_problem_and_skipped_files_are_shown() {
        let theirs = Standing { problem: Some("full\x1b".into()), ..Standing::default() };
        let skipped = SkippedFiles { count: 5, named: vec!["/a".into(); 5] };
        let progress = seen_from(&Standing::default(), &theirs.with_skipped(&skipped));
        assert_eq!(
            (progress.problem.as_deref(), progress.skipped_files),
            (Some("site west reports: full"), 5)
        );
        assert!(progress.skipped.is_some_and(|all| all.ends_with("skipped at site west: /a; and 2 more")));
    }

    #[test]
    fn only_a_primary_tells_the_other_site_of_its_incomplete_files() {
        let incomplete = SkippedFiles { count: 1, named: vec!["/a".into()] };
        let progress = seen_from(&half(true, 1), &half(false, 1).with_incomplete(&incomplete));
        assert_eq!(
            (progress.skipped_files, progress.skipped.as_deref()),
            (1, Some("skipped at site west: /a"))
        );
        assert_eq!(half(true, 1).with_incomplete(&incomplete).skipped_files, 0);
        let skipping = half(false, 1).with_skipped(&SkippedFiles { count: 2, named: Vec::new() });
        assert_eq!(skipping.with_incomplete(&incomplete).skipped_files, 2);
    }

    #[test]
    fn a_site_of_the_last_release_raises_nothing() {
        let old: crate::wire::Half = serde_json::from_str(r#"{"volumes": ["db"], "paused": false}"#).unwrap();
        let progress = seen_from(&half(true, 1), &old.standing);
        assert_eq!((progress.problem, progress.warning), (None, None));
    }

    #[test]
    fn only_disks_that_must_be_written_explain_a_wait() {
        for (state, explains) in [(SlotState::In, true), (SlotState::Absent, false)] {
            let slots = vec![Slot { disk: Default::default(), state, store: None }];
            let placement = FixedPlacement::of(vec![Group {
                id: GroupId(1),
                epoch: Epoch(1),
                slots,
                needed: 1,
                place: Default::default(),
            }]);
            assert_eq!(silent_disks(&*placement).is_some(), explains);
        }
    }
}
