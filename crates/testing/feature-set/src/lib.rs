//! An empty crate that depends on everything, so that all builds share their artifacts.
//!
//! Cargo enables the features that the selected packages need. `cargo test -p vfs` therefore compiles tokio and most other
//! dependencies again, with fewer features than a workspace build. `cargo test -p vfs -p feature-set` does not, and
//! `cargo xtask check` runs that command. `cargo xtask verify` checks that no feature is missing here.
