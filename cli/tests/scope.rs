//! Tells whoever runs plain `cargo test` that it has tested only this crate.
//!
//! The other crates cannot be default members: `cargo build --release` would then give the binary the features that the
//! simulator needs, including its planted bugs.

fn main() {
    eprintln!(
        "
note: plain `cargo test` tests only the command line. For more, run:
    cargo test --workspace        the tests of all crates
    cargo xtask test --changed    all that your change can affect
    cargo xtask test              the merge gate, with real mounts
"
    );
}
