//! Tests of the format against a store in memory.
