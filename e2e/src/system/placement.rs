//! Stage `placement`: where data lies, on real processes. Each module is a suite with a cluster of its own.
//!
//! | module | has |
//! |---|---|
