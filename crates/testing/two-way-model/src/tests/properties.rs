//! The properties hold in random stories, and each fails under the rule that release 0.2 had.

use planted_bugs::{Bug, plant};

use super::{play_until_seen, search_seeds, with_bug};
use crate::properties::Property;
use crate::story::{Story, start};
use crate::{Counts, check_stories};

/// An old rule, the property that it violates, and a story that shows it.
pub(super) const OLD_RULES: [(Bug, Property, &str); 8] = [
    (Bug::RemovalTakesUnseen, Property::Removal, "| west write e/a 0 8; east rm e"),
    (Bug::SurvivorLosesSubtree, Property::Subtree, "| east rm d; west mv d e/a"),
    (Bug::DirectoryLeavesTree, Property::Subtree, "| east mv d a; west mkdir a"),
    (
        Bug::MergeWidensAccess,
        Property::Access,
        "| east mkdir t/a; east give t/a 1; east chmod t/a 700; east write t/a/f 0 8; west mkdir t/a; west give t/a 2",
    ),
    (
        Bug::ResolutionWidensAccess,
        Property::Access,
        "| east write g 0 8; west write g 0 8 | east close 0 | east keep 0 loser",
    ),
    (Bug::MetadataUndoesContent, Property::Content, "| east write a 0 8; east mv a g; west ln g b"),
    (Bug::TouchConflicts, Property::Content, "| east rm g; west touch g"),
    (
        Bug::ResolutionsDestroyVersion,
        Property::Resolution,
        "| east write g 0 8; west write g 0 8 | | east keep 0 loser; west keep 0 winner",
    ),
];

#[test]
fn stories_have_all_properties() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    let properties = OLD_RULES.map(|(_, property, _)| property.name());
    let events = ["content", "attributes", "deletion", "directory", "name", "resolved at both sites"];
    play_until_seen(300, &[&events[..], &properties].concat(), check_stories)
}

#[test]
fn each_property_fails_under_its_old_rule() -> anyhow::Result<()> {
    let (_turn, start) = (with_bug(None), start()?);
    let violates = |story: &Story, property: Property| {
        let verdict = story.run(&start, &mut Counts::new());
        verdict.is_ok_and(|verdict| verdict.violations.iter().any(|found| found.property == property))
    };
    for (bug, property, text) in OLD_RULES {
        let stories = [Story::from(text), Story::from(format!("turn {text}").as_str())];
        plant(None);
        for story in &stories {
            let violations = story.run(&start, &mut Counts::new())?.violations;
            assert!(violations.is_empty(), "`{story}`: {violations:?}");
        }
        plant(Some(bug));
        assert!(stories.iter().any(|story| violates(story, property)), "{bug:?} was not caught by `{text}`");
        let seed = search_seeds().find(|seed| violates(&Story::draw(&start, *seed), property));
        println!("{bug:?} violates {property:?} in story {}", seed.expect("random stories find it too"));
    }
    Ok(())
}

#[test]
fn rare_stories_have_all_properties() -> anyhow::Result<()> {
    let (_turn, start) = (with_bug(None), start()?);
    for text in [
        "| west mv p d/s/b; east mv p a; west chmod d 770; west mkdir d/s/b/a | | west keep 2 loser",
        "| east mkdir a; east mv d/f a/a; east rm d; east mkdir d; east mv a/a d/f",
    ] {
        let violations = Story::from(text).run(&start, &mut Counts::new())?.violations;
        assert!(violations.is_empty(), "`{text}`: {violations:?}");
    }
    Ok(())
}
