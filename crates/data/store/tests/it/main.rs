//! The store on simulated and real disks.

mod bad;
mod bench;
mod classes;
mod faults;
mod growing;
mod life;
mod real;
mod rebuild;
mod refusals;
mod replace;
mod salvage;
mod signature;
