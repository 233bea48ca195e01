//! Tests of the tree against a store in memory. The system test `volume-backups::mount` adds the kernel.

mod catalog;
mod costs;
mod damage;
mod files;
mod fixture;
