//! Tests of the format against a store in memory.

mod costs;
mod extraction;
mod fixture;
mod labels;
mod parsers;
mod repository;
mod resumption;
mod sample;
mod tree;
mod verification;
