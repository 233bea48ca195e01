//! The web console: its pages, and the checks on requests from browsers.
//!
//! The pages in `assets/` are plain JavaScript modules without a build step; start reading at `main.js`. They call the JSON
//! API with a bearer token. The operator serves them beside its API, and `holdfast console` through [`serve`].
//!
//! | module | has |
//! |---|---|
//! | `assets` | the embedded files |
//! | `response` | the headers of every response, including the content security policy |
//! | `origin` | the checks of `Host` and `Origin` |
//! | `sign_in` | one-time codes, and the token that they are exchanged for |
//! | `loopback` | the server of `holdfast console` |

mod assets;
mod loopback;
mod origin;
mod response;
mod sign_in;

pub use assets::asset;
pub use loopback::{Backend, serve};
pub use origin::refuse_foreign_origin;
pub use sign_in::CODE_LIFETIME;
