//! Which commands the plugin has.

use crate::plugin;

#[test]
fn the_help_has_only_the_commands_of_the_plugin() {
    let (code, help) = plugin("--help", &[]);
    assert_eq!(code, Some(0));
    assert!(help.contains("\n  migrate ") && !help.contains("\n  up "), "{help}");
    assert_eq!(plugin("--version", &[]).1, concat!("holdfast ", env!("CARGO_PKG_VERSION"), "\n"));
}

#[test]
fn the_other_commands_name_the_program_that_has_them() {
    for line in [
        "up --data=d --mount=m",
        "token list",
        "operator crds",
        "fsck --data=d",
        "metadata backup file --data=d",
        "metadata export dir",
        "backup list --bucket=s3://b --s3-credentials=c --backup-key=k",
    ] {
        let (code, text) = plugin(line, &[]);
        assert!(code == Some(1) && text.contains("run it with the `holdfast` command"), "{line}: {text}");
    }
    for mistake in ["stats", "volume up"] {
        assert_eq!(plugin(mistake, &[]).0, Some(2), "{mistake}");
    }
}
