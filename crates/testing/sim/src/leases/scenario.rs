//! The faults of a world, and how long its calls may wait.
//!
//! Where faults overlap, a wait has no single cause. The limits are therefore checked in worlds that have one fault.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use planted_bugs::Bug;
use tokio::time::{sleep, sleep_until};
use types::Consistency;

use super::engine::Mount;
use super::history::History;
use super::network::Outage;
use super::{Dice, World};

/// The node that falls sick, and that has the slow caller.
pub(super) const SICK: u64 = 0;

/// While a holder is sick, this node uses only files of its own. While agents are away, it also lists all others.
pub(super) const BYSTANDER: u64 = 3;

/// An outage shorter than this is no reason to fence a mount, or to lose a write.
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// The longest wait for a sick holder, and for the recovery from an outage of all.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// A call that takes longer has waited for the sick holder. An election takes less.
const UNAFFECTED_MAX: Duration = Duration::from_secs(6);

/// How long a holder is sick. A call that waits for its recovery exceeds [`WAIT_MAX`].
const SICKNESS: Duration = Duration::from_secs(21);

/// After an outage of all, the nodes return within so many milliseconds.
const STAGGER_MS: u64 = 2_000;

/// The kinds of worlds. Times count from the world's beginning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scenario {
    /// Outages, failovers and leader changes at random.
    Mixed,
    /// The same, and a caller that wakes up seconds after a reply. Its engine may be unable to see the states of threads.
    SlowCaller { shows_threads: bool },
    /// One node, or all, cannot reach the agents. Only calls that need data may wait, and nothing is lost.
    NoAgents { for_all: bool, start: Duration, span: Duration, leader_change: Option<Duration> },
    /// One node falls silent once.
    SickHolder { outage: Outage, start: Duration, leader_change: Option<Duration> },
    /// All nodes lose the network.
    OutageOfAll { start: Duration, span: Duration, leader_change: Option<Duration> },
}

impl Scenario {
    /// The kinds take turns, so that a few consecutive seeds include each.
    pub(super) fn of(seed: u64, dice: &Dice) -> Scenario {
        let (round, start) = (seed / 6, Duration::from_secs(9) + dice.millis(3_000));
        let leader_change = |within: u64| Some(start + dice.millis(within)).filter(|_| dice.percent(50));
        let sick = |outage| Scenario::SickHolder { outage, start, leader_change: leader_change(9_000) };
        match seed % 6 {
            0 | 1 => Scenario::Mixed,
            2 => Scenario::SlowCaller { shows_threads: round % 4 != 0 },
            3 => {
                let span = Duration::from_secs([15, 60, 21, 21, 400][(round % 5) as usize]);
                Scenario::NoAgents {
                    for_all: round % 2 == 0,
                    start,
                    span,
                    leader_change: leader_change(12_000),
                }
            }
            4 => sick([Outage::Pause, Outage::NoMetadata, Outage::NoNetwork][(round % 3) as usize]),
            _ => {
                let seconds = [14, 60][(round % 2) as usize];
                let span = Duration::from_secs(seconds);
                Scenario::OutageOfAll {
                    start,
                    span,
                    leader_change: leader_change(seconds * 1_000 + STAGGER_MS),
                }
            }
        }
    }

    /// Whether the planted bug, if there is one, can show in such a world. The search for it skips the others.
    pub(super) fn suits_planted_bug(self) -> bool {
        let Some(bug) = Bug::ALL.into_iter().find(|bug| planted_bugs::is(*bug)) else { return true };
        match (bug, self) {
            (Bug::KernelSizeUnchecked, _) => self == Scenario::Mixed,
            (Bug::WakeUpAssumed | Bug::EarlierCallersUnwatched, _) => {
                self == Scenario::SlowCaller { shows_threads: true }
            }
            (Bug::RecallWithoutDeadline | Bug::StalledWritesDiscarded, _) => {
                matches!(self, Scenario::NoAgents { .. })
            }
            (Bug::MarksNotRepeated, _) => matches!(self, Scenario::NoAgents { leader_change: Some(_), .. }),
            (Bug::HolderBlocksVolume, Scenario::SickHolder { leader_change, .. }) => leader_change.is_some(),
            (Bug::HolderBlocksVolume, _) => false,
            (Bug::FenceWithoutGrace, _) => matches!(self, Scenario::OutageOfAll { .. }),
            (Bug::LostWriteUnreported | Bug::WriterNotFenced | Bug::IntentsNotBlocked, _) => {
                matches!(self, Scenario::SickHolder { .. })
            }
            _ => self.is_random(),
        }
    }

    pub(super) fn has_bystander(self) -> bool {
        matches!(self, Scenario::SickHolder { .. } | Scenario::NoAgents { .. })
    }

    pub(super) fn is_random(self) -> bool {
        matches!(self, Scenario::Mixed | Scenario::SlowCaller { .. })
    }

    /// For how long applications begin calls and faults are injected.
    pub(super) fn duration(self) -> Duration {
        match self {
            Scenario::Mixed | Scenario::SlowCaller { .. } => Duration::from_secs(40),
            Scenario::SickHolder { start, .. } => start + SICKNESS + Duration::from_secs(3),
            Scenario::OutageOfAll { start, span, .. } | Scenario::NoAgents { start, span, .. } => {
                start + span + Duration::from_secs(8)
            }
        }
    }
}

impl World {
    pub(super) async fn change_leaders(self: Arc<Self>) -> anyhow::Result<()> {
        if let Scenario::SickHolder { leader_change, .. }
        | Scenario::OutageOfAll { leader_change, .. }
        | Scenario::NoAgents { leader_change, .. } = self.scenario
        {
            if let Some(at) = leader_change {
                sleep_until(self.began + at).await;
                self.change_leader().await;
            }
            return Ok(());
        }
        let most = self.dice.pick(&[8_000, 30_000, 80_000]);
        loop {
            sleep(self.dice.millis(most)).await;
            if self.is_ending() {
                return Ok(());
            }
            self.change_leader().await;
        }
    }

    async fn change_leader(&self) {
        self.saw("leader changes");
        self.service.change_leader(self.dice.millis(self.dice.pick(&[10, 1_500]))).await;
    }

    /// Injects the faults of one mount. Returns whether they are a reason to fence it.
    pub(super) async fn disturb(&self, mount: &Arc<Mount>) -> anyhow::Result<bool> {
        match self.scenario {
            Scenario::Mixed | Scenario::SlowCaller { .. } => {
                Ok(self.disturb_at_random(mount).await? >= SILENCE_MIN)
            }
            Scenario::SickHolder { outage, start, .. } if mount.number == SICK => {
                sleep_until(self.began + start).await;
                let is_moment =
                    if self.dice.percent(60) { Mount::has_buffered_changes } else { Mount::has_intents };
                self.wait_for_moment(mount, 200, is_moment).await;
                self.suffer(mount, outage, SICKNESS).await;
                Ok(true)
            }
            Scenario::NoAgents { for_all, start, span, .. } if for_all || mount.number == SICK => {
                sleep_until(self.began + start).await;
                if for_all && mount.number == SICK {
                    self.saw("outages of all agents");
                }
                self.suffer(mount, Outage::NoAgents, span).await;
                Ok(false)
            }
            Scenario::SickHolder { .. } | Scenario::NoAgents { .. } => Ok(false),
            Scenario::OutageOfAll { start, span, .. } => {
                sleep_until(self.began + start).await;
                self.wait_for_moment(mount, 200, Mount::has_buffered_changes).await;
                if mount.has_buffered_changes() {
                    self.saw("writers in an outage of all");
                }
                let end = start + span + self.dice.millis(STAGGER_MS);
                mount.node.suffer(Outage::NoNetwork, end - self.began.elapsed()).await;
                Ok(false)
            }
        }
    }

    /// Such a moment is short, and a fault then does the most harm.
    async fn wait_for_moment(&self, mount: &Mount, tries: u32, is_moment: fn(&Mount) -> bool) {
        for _ in 0..tries {
            if mount.mode == Consistency::Uncached || self.is_ending() || is_moment(mount) {
                break;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    async fn suffer(&self, mount: &Mount, outage: Outage, span: Duration) {
        self.saw(match outage {
            Outage::Pause => "pauses",
            Outage::NoMetadata | Outage::NoNetwork => "partitions",
            Outage::NoAgents => "partitions from the agents",
        });
        mount.node.suffer(outage, span).await;
    }

    /// Returns the longest silence.
    async fn disturb_at_random(&self, mount: &Arc<Mount>) -> anyhow::Result<Duration> {
        let mut longest = Duration::ZERO;
        loop {
            sleep(self.dice.millis(25_000)).await;
            match self.dice.below(3) {
                0 => {}
                1 => self.wait_for_moment(mount, 1_000, Mount::has_buffered_changes).await,
                _ => self.wait_for_moment(mount, 3_000, Mount::has_intents).await,
            }
            if self.is_ending() {
                return Ok(longest);
            }
            let span = match self.dice.percent(40) {
                true => self.dice.millis(3_000),
                false => Duration::from_secs(8) + self.dice.millis(9_000),
            };
            let outage = match self.dice.below(7) {
                0..2 => Outage::Pause,
                2..4 => Outage::NoMetadata,
                4 => Outage::NoAgents,
                _ => {
                    self.saw("failovers");
                    mount
                        .fail_over(self.dice.millis(300))
                        .await
                        .with_context(|| format!("failover of {mount}"))?;
                    continue;
                }
            };
            self.suffer(mount, outage, span).await;
            // A mount that wakes up without a network has only the old responses that were waiting for it.
            let cut_off = if outage == Outage::Pause { self.dice.millis(4_000) } else { Duration::ZERO };
            let cut_off = cut_off.saturating_sub(Duration::from_secs(1));
            if !cut_off.is_zero() {
                mount.node.suffer(Outage::NoMetadata, cut_off).await;
            }
            if outage != Outage::NoAgents {
                longest = longest.max(span + cut_off);
            }
        }
    }

    /// Checks that no call has waited for longer than the scenario explains.
    pub(super) fn check_waits(&self, history: &History) -> anyhow::Result<()> {
        for (call, mount, during) in history.spans() {
            let took = during.end - during.start;
            let (waited, limit) = match self.scenario {
                Scenario::Mixed | Scenario::SlowCaller { .. } => return Ok(()),
                Scenario::SickHolder { .. } if mount == SICK => continue,
                Scenario::SickHolder { .. } if mount == BYSTANDER => (took, UNAFFECTED_MAX),
                Scenario::SickHolder { .. } => {
                    if took > UNAFFECTED_MAX {
                        self.saw("waits for a sick holder");
                    }
                    (took, WAIT_MAX)
                }
                Scenario::NoAgents { .. } if mount == BYSTANDER => (took, UNAFFECTED_MAX),
                Scenario::NoAgents { for_all, start, span, .. } => {
                    if !for_all && mount != SICK && took > span / 2 {
                        self.saw("waits for stalled data");
                    }
                    (took.min(during.end.saturating_duration_since(self.began + start + span)), WAIT_MAX)
                }
                Scenario::OutageOfAll { start, span, .. } => {
                    if took > span / 2 {
                        self.saw("waits through an outage of all");
                    }
                    (took.min(during.end.saturating_duration_since(self.began + start + span)), WAIT_MAX)
                }
            };
            ensure!(waited <= limit, "long wait: {} waited for more than {limit:?}", history.describe(call));
        }
        Ok(())
    }
}
