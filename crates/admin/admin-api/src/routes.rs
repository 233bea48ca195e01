//! The URL paths that the processes of `holdfast` serve. Other programs rely on the first three, and an older `holdfast` on
//! all of them: none changes.

/// Metrics in the OpenMetrics format.
pub const METRICS: &str = "/metrics";

/// Whether the process answers.
pub const HEALTHZ: &str = "/healthz";

/// Whether it serves.
pub const READYZ: &str = "/readyz";

/// The status document; this and all further ones are on the admin socket alone.
pub const STATUS: &str = "/status";

/// Lists, sets and removes quotas.
pub const QUOTA: &str = "/quota";

/// Lists locks on files: of all volumes, or with `?volume=NAME` of one.
pub const LOCKS: &str = "/locks";

/// A backup of the metadata.
pub const BACKUP: &str = "/backup";

/// Makes durable what another start would have to replay.
pub const CHECKPOINT: &str = "/settle";

/// Takes an `AdminCall` and returns an `AdminAnswer`: jobs, drains, policies and the scrub.
pub const ADMIN: &str = "/admin";

/// Retires a disk, for callers of release 0.1; the disk's ID follows.
pub const FAIL_DISK: &str = "/disks/fail/";

/// Lists the open sessions: of all volumes, or with `?volume=NAME` of one.
pub const SESSIONS: &str = "/sessions";

/// Ends a session; its id follows.
pub const EVICT: &str = "/sessions/evict/";

/// Takes replicas out of the metadata's group; their numbers or addresses follow, with commas between.
pub const LEAVE: &str = "/metadata/leave/";

/// The overview, as the metadata leader or a standalone `holdfast up` knows it.
pub const OVERVIEW: &str = "/overview";

/// The overview with the claim of one volume only, whose name follows. Older releases lack this route.
pub const OVERVIEW_OF: &str = "/overview/";

/// The overview without claims, which is cheap enough to sample.
pub const SUMMARY: &str = "/summary";

/// Takes a `Lookup` and returns an inode number.
pub const LOOKUP: &str = "/lookup";

/// Lists the scheduled backups. A POST of a `BackupFile` records a backup that the caller has stored.
pub const BACKUPS: &str = "/backups";

/// A scheduled backup; its name follows.
pub const BACKUP_FILE: &str = "/backups/";

/// The prefix of the versioned API.
pub const V1: &str = "/api/v1/";

/// Takes a `ClaimRequest`, and carries it out with the server's permissions.
pub const CLAIMS: &str = "/api/v1/claims";

/// Takes a `ClaimRequest`, and returns the writes that would carry it out.
pub const CLAIM_PLANS: &str = "/api/v1/claim-plans";
