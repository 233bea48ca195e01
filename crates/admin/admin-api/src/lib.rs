//! The JSON API for administrators. docs/reference/api.md describes its routes.
//!
//! [`Api`] builds every answer from the plain [`routes`] of one server. Its [`Backend`] reaches that server: in the same
//! process behind an admin socket, or from the operator by [`forward`]ing each call to the metadata leader.
//!
//! | module | has |
//! |---|---|
//! | `api` | authorization, the audit trail, and the server's plain routes |
//! | `v1`, `paging` | the routes under `/api/v1`; their parameters and pages |
//! | `quotas` | the route that lists and changes quotas |
//! | `volume_backups` | the routes that list backup targets, plans, restores and backups |
//! | `rights` | what each request needs, and what a viewer does not see |
//! | `decode` | the decoders of requests, answers and the status, compiled once |
//! | `exact` | integers as strings, for readers that would round them |
//! | `history` | the last hour, for graphs |
//! | `routes`, `message`, `stream` | URL paths; calls, replies and failures; streamed bodies |
//! | `server` | the HTTP server: accepting connections, and their limits |
//! | `forward` | calls and replies of any size as RPC messages |
//! | `console` | the web console: its pages, and the checks on requests from browsers |

mod api;
pub mod console;
pub mod decode;
pub mod exact;
pub mod forward;
mod history;
mod message;
mod paging;
mod quotas;
mod rights;
pub mod routes;
pub mod server;
pub mod stream;
#[cfg(test)]
mod tests;
mod v1;
mod volume_backups;

pub use api::{Api, Backend, Caller, Installation};
pub use message::{Call, HttpError, Reply, explanation, json, now, parse, read_body, reply, url_part};
pub use status::text::shell_word;
