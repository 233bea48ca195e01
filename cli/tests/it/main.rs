//! Tests that call the servers of the real binary as no correct client would, and searches of the source.

mod access;
mod exact;
mod history;
mod private;
mod servers;
