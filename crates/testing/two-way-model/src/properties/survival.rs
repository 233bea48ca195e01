//! Which files, directories and versions must be where.

use super::{Property, Sides, Verdict};
use crate::view::{Item, View};

/// Checks a merge for the users of one site.
pub(crate) fn check_merge(sides: Sides<'_>, verdict: &mut Verdict) {
    for item in sides.ours.items() {
        if !sides.may_lose_its_name(item) {
            check_removal(sides, item, verdict);
            check_subtree(sides, item, verdict);
            check_new_content(sides, item, verdict);
        }
        check_replaced_write(sides, item, verdict);
    }
    sides.common.items().for_each(|item| check_old_content(sides, item, verdict));
}

/// What we have made, written or moved below a directory that they have removed is still in place.
fn check_removal(sides: Sides<'_>, item: &Item, verdict: &mut Verdict) {
    let mut above = sides.ours.ancestors(item).map(|dir| sides.is_removed_there(dir)).peekable();
    let is_directory_removed = above.peek() == Some(&true);
    if !above.any(|is_removed| is_removed) {
        return;
    }
    let is_version_unseen = match sides.is_removed_there(item) {
        // If it was elsewhere, they have deleted the file and not just its directory.
        true => sides.is_written(item) && is_directory_removed && sides.common.has_entry(item),
        false => sides.is_new(item) || (sides.is_written(item) && sides.theirs.has_entry(item)),
    };
    let holds = if is_version_unseen && !sides.is_written_there(item) {
        sides.has_version(item)
    } else if !sides.common.has_entry(item) && sides.theirs.has(item) {
        sides.merged.in_place().any(|merged| merged.is(item))
    } else {
        return;
    };
    verdict.demand(Property::Removal, holds, || {
        format!("{} was unseen, and went with its directory", item.path)
    });
}

/// A directory that is in place has each of our entries, unless they have removed or moved that entry.
///
/// If they have removed the whole directory and we have moved it, no entry counts as removed. If we have not moved it, it stays only
/// as the way to what they had not seen, and their removal of the other entries stands.
fn check_subtree(sides: Sides<'_>, item: &Item, verdict: &mut Verdict) {
    if !sides.common.has_entry(item) && sides.theirs.has(item) {
        // They may have moved it elsewhere, or have moved its new directory into it.
        let holds = sides.merged.in_place().any(|merged| merged.is(item));
        return verdict.demand(Property::Subtree, holds, || format!("{} has left the tree", item.path));
    }
    let dir = sides.ours.ancestors(item).next();
    if dir.is_some_and(|dir| !sides.merged.in_place().any(|merged| merged.is(dir))) {
        return;
    }
    let is_rescued = sides.is_removed_there(item) && dir.is_some_and(|dir| sides.is_rescued(dir));
    if sides.is_new(item) || sides.theirs.has_entry(item) || (is_rescued && sides.common.has_entry(item)) {
        let holds = sides.merged.in_place().any(|merged| merged.is(item) && merged.is_beside(item));
        verdict
            .demand(Property::Subtree, holds, || format!("{} has left a directory that survives", item.path));
    }
}

/// Our new content has its name, if they have only changed attributes or added links there. Of two writes, the later one has it.
fn check_new_content(sides: Sides<'_>, item: &Item, verdict: &mut Verdict) {
    let Some(theirs) = sides.theirs.items().find(|theirs| theirs.has_name_of(item)) else { return };
    let is_ours_due = match sides.is_written(theirs) {
        true => theirs.is(item) && sides.is_written(item) && item.attr.mtime > theirs.attr.mtime,
        false => sides.is_new(item) || (sides.is_written(item) && theirs.is(item)),
    };
    if is_ours_due && !item.is_directory() && has_all_names(sides, theirs) {
        let holds =
            sides.merged.in_place().any(|merged| merged.has_name_of(item) && merged.content == item.content);
        verdict
            .demand(Property::Content, holds, || format!("{} does not have its latest content", item.path));
    }
}

/// If we have written a file and they have saved another over it, our version has the name or is a loser. A link in some backup
/// does not make up for that: nobody would look there.
fn check_replaced_write(sides: Sides<'_>, item: &Item, verdict: &mut Verdict) {
    let is_replaced = sides.rivals(item).any(|rival| sides.is_new(rival) && !rival.is_directory());
    // If they have written and moved it, the later write goes with the file.
    let has_moved = sides.theirs.names_of(item).any(|name| !sides.common.has_entry(name));
    let is_contested = has_moved && sides.is_written_there(item);
    if sides.is_written(item) && sides.common.has_entry(item) && is_replaced && !is_contested {
        let mut names = sides.merged.items().filter(|merged| merged.content == item.content);
        let holds = names.any(|merged| merged.name() == item.name() || !merged.is_in_place());
        verdict.demand(Property::Content, holds, || {
            format!("a write to {} was undone without a conflict", item.path)
        });
    }
}

/// Content that we have deleted or replaced does not return to its name, if they have only changed attributes or added links.
fn check_old_content(sides: Sides<'_>, old: &Item, verdict: &mut Verdict) {
    let is_old = |item: &Item| item.has_name_of(old) && item.content == old.content;
    let Some(theirs) = sides.theirs.items().find(|theirs| is_old(theirs) && !old.is_directory()) else {
        return;
    };
    let is_rescued = sides.theirs.ancestors(theirs).next().is_some_and(|dir| sides.swapped().is_rescued(dir));
    // We may have moved it back into a directory that we have made again, which counts as the same one.
    let is_back = sides.ours.get(&old.path).is_some_and(|ours| ours.content == old.content);
    if !sides.ours.items().any(is_old) && !is_back && has_all_names(sides, theirs) && !is_rescued {
        let holds = !sides.merged.in_place().any(is_old);
        verdict.demand(Property::Content, holds, || format!("the old content of {} has returned", old.path));
    }
}

/// Whether they have neither renamed nor unlinked a file.
fn has_all_names(sides: Sides<'_>, item: &Item) -> bool {
    sides.common.names_of(item).all(|name| sides.theirs.has_entry(name))
}

/// The sites have resolved conflicts while they were apart, and then had the files of `resolved`.
///
/// If they resolved the same conflicts, each version that one of them has kept is still there. Otherwise one may have discarded what
/// the other has left alone, and that holds only for the versions of both, unless each of their links was discarded at some
/// site. Where both have a file, there is one.
pub(crate) fn check_resolutions(
    before: &View,
    resolved: [&View; 2],
    are_same: bool,
    merged: &View,
    verdict: &mut Verdict,
) {
    let contents = merged.contents();
    for (ours, theirs) in [(resolved[0], resolved[1]), (resolved[1], resolved[0])] {
        let their_contents = theirs.contents();
        for item in ours.items() {
            let has_link =
                |view: &View| view.get(&item.path).is_some_and(|other| other.content == item.content);
            let is_discarded_there = has_link(before) && !has_link(theirs);
            let is_kept =
                |content: &u64| are_same || (their_contents.contains(content) && !is_discarded_there);
            if let Some(content) = item.content.filter(is_kept) {
                let holds = contents.contains(&content);
                verdict.demand(Property::Resolution, holds, || {
                    format!("a version of {} is destroyed", item.path)
                });
            }
        }
        for item in ours.in_place().filter(|item| theirs.items().any(|other| other.has_name_of(item))) {
            let holds = merged.in_place().any(|other| other.has_name_of(item));
            verdict.demand(Property::Resolution, holds, || format!("{} is gone from its path", item.path));
        }
    }
}
