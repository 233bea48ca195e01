//! Links, attributes and times never undo a change of content.

use super::{check, outcome};

const NO_LINKS: &str = "east rm d; east rm e";

#[test]
fn a_save_or_deletion_applies_although_the_other_site_has_linked_or_changed_the_file() -> anyhow::Result<()> {
    let cases = [
        ("east put t 1; east mv t g; west ln g h", "g=1 h=g"),
        ("east put t 1; east mv t g; west chmod g 600", "g=1 [deletion east=g]"),
        ("east put t 1; east mv t g; west touch g", "g=1"),
        ("east rm g; west ln g h", "h=g"),
        ("west ln g h; east rm g", "h=g"),
        ("east rm g; west chown g", "[deletion east=g]"),
        ("east rm g; west touch g", ""),
        ("west touch g; east rm g", ""),
    ];
    check(NO_LINKS, &cases, outcome)
}

#[test]
fn a_later_link_or_chmod_does_not_make_an_earlier_write_win() -> anyhow::Result<()> {
    let cases = [
        ("east put g 1; west put g 2; east chmod g 700", "g=2 [content west=1]"),
        ("east put g 1; west put g 2; east ln g h", "g=2 h=2 [content west=1]"),
        ("east put g 1; west rm g; east chmod g 700", "[deletion west=1]"),
        ("east put t 1; east mv t g; west put t 2; west mv t g; east ln g h", "g=2 h=1 [name west=1]"),
    ];
    check(NO_LINKS, &cases, outcome)
}

#[test]
fn a_link_in_a_backup_does_not_hide_that_both_sites_have_saved_a_file() -> anyhow::Result<()> {
    let cases = [
        ("east put g 1; west put t 2; west mv t g", "g=2 h=1 [name west=1]"),
        ("west put t 2; west mv t g; east put g 1", "g=1 h=1 [name east=2]"),
        ("east put g 1; west rm h", "g=1"),
    ];
    check("east rm d; east rm e; east ln g h", &cases, outcome)?;
    check("east ln g e/h", &[("east put g 1; west rm e", "d d/f=f g=1")], outcome)?;
    check(
        NO_LINKS,
        &[("east put g 1; east ln g h; west put t 2; west mv t g", "g=2 h=1 [name west=1]")],
        outcome,
    )
}

#[test]
fn a_write_is_kept_if_the_other_site_saves_the_file_and_keeps_a_backup() -> anyhow::Result<()> {
    let cases = [
        ("west put g 2; east ln g h; east put t 1; east mv t g", "g=1 h=2 [name east=2]"),
        ("east mv g h; east put g 1; west put g 2", "g=1 h=2 [name east=2]"),
        ("east mv g h; east put g 1; east ln g z; west put g 2", "g=1 h=2 z=1 [name east=2]"),
        ("east mv g h; east put g 1; west touch g", "g=1 h=g"),
    ];
    check(NO_LINKS, &cases, outcome)?;
    let begun_earlier = [("east mv g h; east mv t g; west put g 2", "g=1 h=2 [name east=2]")];
    check("east rm d; east rm e; east put t 1", &begun_earlier, outcome)
}
