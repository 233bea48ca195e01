//! The settings of the request queue and the page cache of each device.

use std::path::Path;

/// Attributes below `/sys/block/loopN`, and their values.
const SETTINGS: &[(&str, &str)] = &[
    // Reordering gains nothing: neighboring sectors are not neighbors on any disk.
    ("queue/scheduler", "none"),
    ("queue/rotational", "0"),
    // The device's share of the machine's dirty pages, in percent. While no engine runs, they cannot be written. Without a
    // cap they would throttle every writer on the machine, including those that start the next engine.
    ("bdi/max_ratio", "2"),
    // Applies the cap even while the machine has few dirty pages. Needs Linux 6.2.
    ("bdi/strict_limit", "1"),
];

/// Applies the settings. Those that the kernel lacks or rejects are skipped, because the device works without them.
pub(crate) fn apply(sysfs: &Path) {
    for (name, value) in SETTINGS {
        let _ = std::fs::write(sysfs.join(name), value);
    }
}
