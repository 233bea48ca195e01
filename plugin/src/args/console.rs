//! Arguments of `console`.

use clap::Parser;

use super::ServerArg;

/// Arguments of `console`.
#[derive(Parser, Debug)]
pub struct ConsoleArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// Port on 127.0.0.1 [default: any free port].
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
}
