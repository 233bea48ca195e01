//! The `holdfast` command.

use std::process::ExitCode;

fn main() -> ExitCode {
    if cfg!(panic = "unwind") {
        abort_on_panic();
    }
    process::raise_open_files_limit();
    cli::run()
}

/// Makes a panic abort the process, as it does in the release profile. With unwinding, only the panicking thread or task
/// would end: the holder would not start a new engine, and applications would wait forever for their replies.
fn abort_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        std::process::abort();
    }));
}
