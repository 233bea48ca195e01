//! Stage `placement`: where data lies, on real processes. Each module is a suite with a cluster of its own.
//!
//! | module | has |
//! |---|---|
//! | `classes`, `locality`, `upgrade` | device classes; volumes near their mount or on one node; an upgrade that moves nothing |
//! | `sites` | the placement of data that arrives by replication or from a backup |
//! | `growth` | copies that follow the number of nodes |
//! | `cluster` | what those five share |
//! | `devices`, `network` | patterns of block devices; the storage network and its failures |
//! | `stretch` | two data centers and a witness, through the loss of each and of their link |

pub mod classes;
pub mod cluster;
pub mod devices;
pub mod growth;
pub mod locality;
pub mod network;
pub mod sites;
pub mod stretch;
pub mod upgrade;
