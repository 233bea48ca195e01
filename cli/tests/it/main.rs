//! Tests that call the servers of the real binary as no correct client would.

mod access;
