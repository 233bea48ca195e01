//! Tests that all flags of one kind have the same guard.

use super::{Args, help};

#[test]
fn a_value_that_nobody_means_so_is_refused_with_the_right_spelling() {
    let parse = |command: &str, value: &str| {
        help::command::<Args>().try_get_matches_from(format!("holdfast {command} {value}").split(' '))
    };
    for (command, wrong, right) in [
        ("volume create v --trash-retention", "1m", "1mo"),
        ("volume set v --snapshot-schedule", "15m:12", "15min:12"),
        ("backup plan set main --schedule", "1m:12", "1mo:12"),
        ("backup plan set main --keep-after-deletion", "6m", "6mo"),
        ("backup target set vault --lock", "6m", "6mo"),
        ("quota set v --user 7 --grace", "1m", "1mo"),
        ("quota set v --bytes", "0", "none"),
        ("quota set v --inodes", "0", "none"),
        ("quota set v --user 7 --soft-bytes", "50", "50GiB"),
        ("volume set v --snapshot-limit", "0", "none"),
        ("volume set v --size", "50", "50GiB"),
        ("volume clone v w --size", "50", "50GiB"),
        ("volume set v --max-bytes-per-second", "100Mb/s", "12MB/s"),
        ("job set --bandwidth-limit", "100Mb/s", "12MB/s"),
        ("site set west --bandwidth-limit", "100Mb/s", "12MB/s"),
    ] {
        let error = parse(command, wrong).expect_err(command).to_string();
        assert!(error.contains(right.trim_end_matches(":12")), "{error}");
        assert!(parse(command, right).is_ok(), "{command} {right}");
    }
    assert!(parse("volume set v --size", "1073741824").is_ok());
}
