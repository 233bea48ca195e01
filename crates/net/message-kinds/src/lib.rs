//! The numbers that identify RPC calls. A number is never reused.
//!
//! They have their own crate so that the operator can call the metadata service without depending on `remote`, and through it on Raft.

/// The first bytes of a connection that asks for a certificate, and sends no calls. No TLS record begins with them.
pub const ENROLLMENT_PREFACE: [u8; 8] = *b"HFJOIN1\n";

/// To the metadata service: an encoded command or query.
pub const METADATA: u16 = 1;
/// The heartbeat of an agent, with its disks.
pub const AGENT_HEARTBEAT: u16 = 2;
/// Long poll for the cluster map: placement groups and disks.
pub const MAP: u16 = 3;
/// A client reports disks that failed a put.
pub const LOST: u16 = 4;
/// A client reports a bad copy, after another copy served the read.
pub const BAD_COPY: u16 = 5;
/// An operator's request of the volume API.
pub const VOLUME_REQUEST: u16 = 6;
/// An operator's request for the status report.
pub const REPORT: u16 = 7;

/// Between replicas of the metadata service: an encoded Raft message.
pub const REPLICA: u16 = 8;
/// An operator removes replicas from the metadata's group.
pub const LEAVE: u16 = 9;
/// The name of a client's node, by its number.
pub const NODE_NAME: u16 = 10;
/// An operator's administrative request, in JSON.
pub const ADMIN: u16 = 11;
/// A client reports extents that it has stored and will never commit.
pub const DISCARD: u16 = 12;
/// An agent asks whether its callers are members and have sessions.
pub const ACCESS: u16 = 13;

/// To a replica of a metadata partition other than 0.
pub const PARTITION: u16 = 14;

/// An operator forwards a call of the JSON API, or fetches the next part of its reply.
pub const FORWARD: u16 = 20;
/// A metadata replica reports its figures to the leader.
pub const MEMBER: u16 = 21;
/// A replicator reports its state to the leader, and gets its settings.
pub const REPLICATOR: u16 = 24;
/// Between the replicators of two sites: the heartbeat.
pub const SITE_HELLO: u16 = 25;
/// Between the replicators of two sites: a request about one replication.
pub const SITE_CALL: u16 = 26;
/// A replicator reports its work on volume backups to the leader, and gets new work.
pub const BACKUP_WORKER: u16 = 27;
/// The health of volumes: their IDs as four big-endian bytes each, answered with one byte for each.
pub const VOLUME_HEALTH: u16 = 28;
/// To an agent: the calls of a fragment store.
pub const PUT: u16 = 32;
/// See [`PUT`].
pub const REPLACE: u16 = 33;
/// See [`PUT`].
pub const FENCE: u16 = 34;
/// See [`PUT`].
pub const READ: u16 = 35;
/// See [`PUT`].
pub const CHECK: u16 = 36;
/// See [`PUT`].
pub const HAVE: u16 = 37;
/// See [`PUT`].
pub const LIST: u16 = 38;
/// See [`PUT`].
pub const DELETE: u16 = 39;
/// See [`PUT`]. The agent reads the data from another agent.
pub const FETCH: u16 = 40;
/// See [`PUT`]. The space that each group takes on a disk.
pub const USAGE: u16 = 41;
/// See [`PUT`]. The agent computes the data from fragments of other agents.
pub const RECODE: u16 = 42;
/// See [`PUT`]. The temperatures of fragments.
pub const HEAT: u16 = 43;
/// To an agent: a read of an extent in the bucket.
pub const BUCKET_READ: u16 = 44;
/// The agent writes a blob to the bucket.
pub const UPLOAD: u16 = 45;
/// Gives the agent the keys of the blobs, and asks what it has seen of the bucket.
pub const BUCKET_REPORT: u16 = 46;

/// See [`PUT`].
pub const GROW: u16 = 48;
/// To an agent: a large call with a large answer, which tests the storage network.
pub const ECHO: u16 = 49;

/// The most volumes in one call of [`VOLUME_HEALTH`].
pub const HEALTH_VOLUMES_MAX: usize = 1024;

/// An answer with an encoded error; other answers have the kind of their request.
pub const FAILED: u16 = 0xffff;

/// The name of a kind of call, for logs.
pub fn name(kind: u16) -> &'static str {
    match kind {
        METADATA => "metadata",
        AGENT_HEARTBEAT => "here",
        MAP => "map",
        LOST => "lost",
        BAD_COPY => "bad-copy",
        VOLUME_REQUEST => "volume-request",
        REPORT => "report",
        REPLICA => "replica",
        LEAVE => "leave",
        NODE_NAME => "node-name",
        ADMIN => "admin",
        DISCARD => "discard",
        ACCESS => "access",
        PARTITION => "partition",
        FORWARD => "forward",
        MEMBER => "member",
        REPLICATOR => "replicator",
        SITE_HELLO => "site-hello",
        SITE_CALL => "site-call",
        BACKUP_WORKER => "backup-worker",
        VOLUME_HEALTH => "volume-health",
        PUT => "put",
        REPLACE => "replace",
        FENCE => "fence",
        READ => "read",
        CHECK => "check",
        HAVE => "have",
        LIST => "list",
        DELETE => "delete",
        FETCH => "fetch",
        USAGE => "usage",
        RECODE => "recode",
        HEAT => "heat",
        BUCKET_READ => "bucket-read",
        UPLOAD => "upload",
        BUCKET_REPORT => "bucket-report",
        GROW => "grow",
        ECHO => "echo",
        _ => "unknown",
    }
}
