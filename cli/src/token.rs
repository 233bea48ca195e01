//! `holdfast token`: the tokens with which processes join a cluster.

use std::process::ExitCode;

use anyhow::{Context, bail};
use daemon::runtime::on_this_thread;
use enroll::join::Token;
use identity::Role;
use status::admin::{AdminAnswer, AdminRequest};
use status::token::{Secret, TokenReport, TokenRequest};

use crate::args::{TokenArgs, TokenWhat};
use crate::join::read_token;
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::time;

/// Runs a subcommand of `token`.
pub fn run(args: &TokenArgs) -> anyhow::Result<ExitCode> {
    let (server, runtime) = (Server::of(&args.server)?, on_this_thread()?);
    let send = |request| match runtime.block_on(server.ask(AdminRequest::Token(request)))? {
        AdminAnswer::Tokens { tokens } => Ok(tokens),
        _ => bail!(UNEXPECTED),
    };
    match &args.what {
        TokenWhat::Create { roles, seconds, uses, volumes, json } => {
            let roles = roles.iter().map(|role| Role::from(*role).to_string()).collect();
            let request =
                TokenRequest::Create { roles, seconds: *seconds, uses: *uses, volumes: volumes.clone() };
            let new = send(request)?.pop().context(UNEXPECTED)?;
            if new.volumes.is_empty() && !volumes.is_empty() {
                send(TokenRequest::Revoke { id: new.id })?;
                bail!(
                    "the metadata leader runs an older release, whose tokens cannot name volumes; finish the upgrade"
                );
            }
            if *json {
                print_json(&new)?;
            } else {
                print_line(new.token.context(UNEXPECTED)?.0)?;
                note(format_args!(
                    "token {} admits {} until {}; pass it to --join",
                    new.id,
                    new.roles.join(", "),
                    time(new.expires)
                ));
            }
        }
        TokenWhat::List { json: true } => print_json(&send(TokenRequest::List)?)?,
        TokenWhat::List { json: false } => print(table(send(TokenRequest::List)?))?,
        TokenWhat::Show { token, json } => {
            let id = id_of(token)?;
            let found = send(TokenRequest::List)?.into_iter().find(|token| token.id == id);
            let found = found.with_context(|| {
                format!("token {id} not found; {} shows the tokens", server.command("token list"))
            })?;
            if *json { print_json(&found) } else { print(table(vec![found])) }?;
        }
        TokenWhat::Revoke { token } => {
            let id = id_of(token)?;
            send(TokenRequest::Revoke { id: id.clone() })?;
            print_line(format_args!("revoked token {id}; processes that have joined with it stay members"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The ID of a token that is given by its ID, its text or its file.
fn id_of(token: &Secret) -> anyhow::Result<String> {
    match Token::is_id(&token.0) {
        true => Ok(token.0.to_lowercase()),
        false => Ok(read_token(token).context("expected an ID from `holdfast token list`")?.id),
    }
}

fn table(mut tokens: Vec<TokenReport>) -> Table {
    tokens.sort_by_key(|token| token.expires);
    let mut table = Table::new(&["ID", "ROLES", "STATE", "USED", "EXPIRES", "BY", "VOLUMES"]);
    for TokenReport { id, roles, state, expires, used, uses, volumes, by, .. } in tokens {
        let used = uses.map_or(used.to_string(), |uses| format!("{used} of {uses}"));
        let volumes = if volumes.is_empty() { "all".to_owned() } else { volumes.join(",") };
        table.row([id, roles.join(","), state.to_string(), used, time(expires), by, volumes]);
    }
    table
}
