//! Arguments of `token`, and the flags with which a process uses a token.

use clap::{Parser, Subcommand};
use status::token::Secret;
use types::spelling;

use super::{RoleArg, ServerArg};

/// The flags with which a process joins by token.
#[derive(clap::Args, Clone, Debug)]
pub struct JoinArgs {
    /// Join a cluster with a token from `holdfast token create`, or with a file that contains one.
    ///
    /// Only the first start needs this flag. Prefer a file, because other users can see a command line.
    #[arg(long, value_name = "TOKEN_OR_FILE", value_parser = secret, conflicts_with_all = ["certs", "enroll"])]
    pub join: Option<Secret>,

    /// Name under which this node joins [default: the host name].
    #[arg(long, value_name = "NAME", value_parser = node, conflicts_with = "certs")]
    pub node: Option<String>,
}

/// Arguments of `token`.
#[derive(Parser, Debug)]
pub struct TokenArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: TokenWhat,
}

/// The subcommands of `token`.
#[derive(Subcommand, Debug)]
pub enum TokenWhat {
    /// Create a token and print it. It cannot be shown again.
    Create {
        /// Roles in which processes may join, separated by commas.
        ///
        /// The roles metadata and operator give full control of the cluster.
        #[arg(
            long = "role",
            value_name = "ROLE",
            value_delimiter = ',',
            ignore_case = true,
            default_value = "agent,client"
        )]
        roles: Vec<RoleArg>,

        /// How long the token is valid, from 1min to 1y.
        #[arg(long = "ttl", value_name = "DURATION", default_value = "1h", value_parser = lifetime)]
        seconds: u64,

        /// Number of processes that may join [default: unlimited].
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,

        /// The only volumes that its clients may mount, separated by commas [default: all].
        ///
        /// It needs --role client, and the volumes must exist. The limit stays with each node's name.
        #[arg(long = "volume", value_name = "VOLUME", value_delimiter = ',')]
        volumes: Vec<String>,

        /// Print JSON instead of the bare token.
        #[arg(long)]
        json: bool,
    },
    /// List the tokens, without their secrets.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show one token, without its secret.
    #[command(alias = "describe")]
    Show {
        /// ID from `holdfast token list`, the token itself, or a file that contains it.
        #[arg(value_name = "ID", value_parser = secret)]
        token: Secret,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Revoke a token. Processes that have joined with it stay members.
    #[command(visible_alias = "delete")]
    Revoke {
        /// ID from `holdfast token list`, the token itself, or a file that contains it.
        #[arg(value_name = "ID", value_parser = secret)]
        token: Secret,
    },
}

/// Accepts any text, because clap would quote a rejected one in its error.
pub fn secret(text: &str) -> Result<Secret, std::convert::Infallible> {
    Ok(Secret(text.to_owned()))
}

pub(super) fn node(text: &str) -> Result<String, identity::NameError> {
    identity::check_node(text).map(|()| text.to_owned())
}

fn lifetime(text: &str) -> anyhow::Result<u64> {
    let seconds = spelling::lifetime(text)?;
    anyhow::ensure!((60..=365 * 24 * 60 * 60).contains(&seconds), "expected 1min to 1y");
    Ok(seconds)
}

#[cfg(test)]
mod tests {
    use super::lifetime;

    #[test]
    fn a_lifetime_needs_its_unit() {
        assert!(lifetime("3600").is_err_and(|error| error.to_string().contains("3600s")));
        assert_eq!(["3600s", "60m", "1h"].map(|text| lifetime(text).ok()), [Some(3_600); 3]);
    }
}
