//! The kubectl plugin.

fn main() -> std::process::ExitCode {
    plugin::run()
}
