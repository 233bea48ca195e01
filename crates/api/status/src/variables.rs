//! Environment variables that stand in for flags. The operator uses them, because an older release would reject the flags.

/// `--allow-volatile`.
pub const ALLOW_VOLATILE: &str = "HOLDFAST_ALLOW_VOLATILE";

/// `--keep-free`.
pub const KEEP_FREE: &str = "HOLDFAST_KEEP_FREE";

/// `--rollback-window`.
pub const ROLLBACK_WINDOW: &str = "HOLDFAST_ROLLBACK_WINDOW";
