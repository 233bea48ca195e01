//! Stage `placement`: where data lies, on real processes. Each module is a suite with a cluster of its own.
//!
//! | module | has |
//! |---|---|
//! | `classes`, `locality`, `upgrade` | device classes; volumes near their mount or on one node; an upgrade that moves nothing |
//! | `cluster` | what those three share |

pub mod classes;
mod cluster;
pub mod locality;
pub mod upgrade;
