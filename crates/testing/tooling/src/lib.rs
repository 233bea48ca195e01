//! Code that `cargo xtask` and the system tests in `e2e` share.
//!
//! | module | has |
//! |---|---|
//! | `tree`, `shell` | paths in the checkout; running other programs |
//! | `build`, `image` | builds of the `holdfast` binary; the container image |
//! | `turn`, `pin` | the machine's queues for builds and suites; programs that later builds leave alone |
//! | `setup`, `kubernetes`, `conda`, `go_tools` | installation of the packages, test programs and Kubernetes binaries that tests need |
//! | `suite`, `tally`, `seed` | test suites and their tiers; their results; the `--seed` flag |

pub mod build;
pub mod conda;
pub mod go_tools;
pub mod image;
pub mod kubernetes;
pub mod pin;
pub mod seed;
pub mod setup;
pub mod shell;
pub mod suite;
pub mod tally;
pub mod tree;
pub mod turn;
