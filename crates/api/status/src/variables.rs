//! Environment variables that stand in for flags. The operator uses them, because an older release would reject the flags.

/// `--allow-unencrypted`.
pub const ALLOW_UNENCRYPTED: &str = "HOLDFAST_ALLOW_UNENCRYPTED";

/// `--allow-volatile`.
pub const ALLOW_VOLATILE: &str = "HOLDFAST_ALLOW_VOLATILE";

/// `--keep-free`.
pub const KEEP_FREE: &str = "HOLDFAST_KEEP_FREE";

/// `--no-disk-copies`.
pub const NO_DISK_COPIES: &str = "HOLDFAST_NO_DISK_COPIES";

/// Says that only trusted scrapers reach the port of the metrics. It has no flag.
pub const RESTRICTED_METRICS: &str = "HOLDFAST_RESTRICTED_METRICS";

/// `--rollback-window`.
pub const ROLLBACK_WINDOW: &str = "HOLDFAST_ROLLBACK_WINDOW";

/// `--unprotected-mount-point`, for tests.
pub const UNPROTECTED_MOUNT_POINT: &str = "HOLDFAST_TEST_UNPROTECTED_MOUNT_POINT";
