//! The decisions of the placement driver, as pure functions of a [`View`].
//!
//! | module | has |
//! |---|---|
//! | `slots` | which slots turn Absent, return or are rebuilt on other disks |
//! | `groups`, `draw` | which groups are added, opened and closed |
//! | `pinned` | the same for the groups of strict volumes |
//! | `moves` | which slots move while their disk still works, and which groups are emptied extent by extent |
//! | `targets` | which disk gets a slot, and which group gets extents |
//! | `release` | whether the data survives the loss of a node |
//! | `avoidance` | which spot and tainted nodes have to store data |
//! | `balance` | which extents move to even out the usage of disks |
//! | `tiers` | whether an extent belongs on the disks, in the bucket, or in both |

pub(crate) mod avoidance;
pub(crate) mod balance;
mod draw;
mod groups;
pub(crate) mod moves;
mod pinned;
pub(crate) mod release;
mod slots;
pub(crate) mod targets;
pub(crate) mod tiers;

use namespace::Command;
use types::Feature;

pub(crate) use draw::{can_form_group, groups_max};
pub(crate) use groups::can_be_written;
pub(crate) use slots::{needed_after_hang, stuck_slots};

use crate::view::View;

/// A step of the plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Adds new disks. The driver does this itself, because they are in no view yet.
    Join,
    GiveUp,
    TakeBack,
    TakeOver,
    Retarget,
    Draw,
    Move,
    Close,
}

/// All steps in order: each one sees the changes of the ones before.
pub(crate) const ALL: &[Step] = &[
    Step::Join,
    Step::GiveUp,
    Step::TakeBack,
    Step::TakeOver,
    Step::Retarget,
    Step::Draw,
    Step::Move,
    Step::Close,
];

/// The commands of a step, to be run in order.
pub(crate) fn commands(view: &View, step: Step) -> Vec<Command> {
    match step {
        Step::Join => Vec::new(),
        Step::GiveUp => slots::give_up(view),
        Step::TakeBack => slots::take_back(view),
        Step::TakeOver => slots::take_over(view),
        Step::Retarget => slots::retarget(view),
        Step::Draw => groups::add(view),
        // A new leader that has heard from only some disks would undo its predecessor's decisions.
        Step::Move | Step::Close if !Feature::Jobs.is_in(view.level) || !view.is_settled => Vec::new(),
        Step::Move => moves::commands(view),
        Step::Close => groups::close(view),
    }
}
