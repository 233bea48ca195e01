//! The files of a member, in the subdirectory `membership` of its data directory.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use identity::{Authority, Issued, Name, PendingEnrollment, is_good, replace_file};
use serde::{Deserialize, Serialize};
use status::token::Secret;

use super::token::new_secret;
use super::{Grant, JoinError};
use crate::VALID;

/// The name of the subdirectory.
pub const DIRECTORY: &str = "membership";

const STATE: &str = "member.json";

/// The certificate of a process, the addresses of its cluster and, on a metadata replica, the CA.
#[derive(Clone, Debug)]
pub struct Membership {
    dir: PathBuf,
}

/// The contents of `member.json`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    pub secret: Secret,
    /// Set once the process has joined.
    pub name: Option<String>,
    /// The ID of the token with which it joined.
    pub token: Option<String>,
    pub addresses: Vec<String>,
}

impl Membership {
    /// The membership of a data directory, which need not exist.
    pub fn of(data: &Path) -> Membership {
        Membership { dir: data.join(DIRECTORY) }
    }

    /// The directory with the certificate and, on a metadata replica, the CA.
    pub fn certs(&self) -> &Path {
        &self.dir
    }

    /// The name under which the process has joined, if it has.
    pub fn name(&self) -> Result<Option<Name>, JoinError> {
        let name = self.read()?.and_then(|state| state.name);
        name.map(|name| name.parse::<Name>().map_err(|why| self.unusable(io::Error::other(why)))).transpose()
    }

    /// The addresses of the metadata replicas. Empty until a leader has answered.
    pub fn addresses(&self) -> Result<Vec<String>, JoinError> {
        Ok(self.read()?.map(|state| state.addresses).unwrap_or_default())
    }

    /// Whether the process joined with the token of this ID.
    pub fn has_used(&self, token: &str) -> Result<bool, JoinError> {
        Ok(self.read()?.is_some_and(|state| state.token.as_deref() == Some(token)))
    }

    /// Makes a metadata replica a member by giving it the CA. Durable on return.
    pub fn found(&self, authority: &Authority, name: &Name) -> Result<(), JoinError> {
        let issued = authority.issue(name, VALID)?;
        let state = self.read_or_create()?;
        authority.save(&self.dir)?;
        issued.save(&self.dir)?;
        self.write(&State { name: Some(name.to_string()), ..state })
    }

    /// The trust bundle; empty if it cannot be read.
    pub(super) fn bundle(&self) -> String {
        user_file::read_pem(&self.dir.join("ca.crt")).unwrap_or_default()
    }

    /// Whether the certificate can be used now and after `span`.
    pub(super) fn lasts(&self, span: Duration) -> bool {
        is_good(&self.dir, &self.bundle(), span)
    }

    /// Renews the certificate of a replica with its own copy of the CA. Without that, replicas whose certificates have
    /// expired could never elect a leader to renew them.
    pub(super) fn issue_own(&self, name: &Name) -> Result<(), JoinError> {
        let _lock = self.lock()?;
        Ok(Authority::load(&self.dir)?.issue(name, VALID)?.save(&self.dir)?)
    }

    /// Stores the leader's answer for `key`, durably. `token` is the ID of the token, if the call had one.
    pub(super) fn store(
        &self,
        grant: &Grant,
        key: &PendingEnrollment,
        token: Option<&str>,
    ) -> Result<(), JoinError> {
        let _lock = self.lock()?;
        // First: the leader takes a replica's new certificate as proof that it has the keys.
        if let Some(keys) = &grant.keys {
            Authority::parse(&grant.authorities, &keys.0)?.save(&self.dir)?;
        }
        if let Some(certificate) = &grant.certificate {
            Issued { authority: grant.authorities.clone(), ..key.with(certificate.clone()) }
                .save(&self.dir)?;
        }
        let before = self.read_or_create()?;
        let mut state = State { name: Some(grant.name.clone()), ..before.clone() };
        state.token = token.map(str::to_owned).or(state.token);
        if !grant.addresses.is_empty() {
            state.addresses.clone_from(&grant.addresses);
        }
        if state == before { Ok(()) } else { self.write(&state) }
    }

    /// The state. A new secret is durable before it is sent, so that an interrupted join can be repeated.
    pub(super) fn read_or_create(&self) -> Result<State, JoinError> {
        if let Some(state) = self.read()? {
            return Ok(state);
        }
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            ["..", "../.."].iter().try_for_each(|parent| File::open(self.dir.join(parent))?.sync_all())
        };
        create().map_err(|why| self.unusable(why))?;
        let state = State { secret: new_secret()?, name: None, token: None, addresses: Vec::new() };
        self.write(&state).map(|()| state)
    }

    fn read(&self) -> Result<Option<State>, JoinError> {
        match fs::read(self.dir.join(STATE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|_| {
                self.unusable(io::Error::other(format!(
                    "{STATE} is damaged; delete it and join with a new token"
                )))
            }),
            Err(why) if matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(why) => Err(self.unusable(why)),
        }
    }

    fn write(&self, state: &State) -> Result<(), JoinError> {
        let text = serde_json::to_string_pretty(state).expect("the state serializes to JSON");
        Ok(replace_file(&self.dir, STATE, &text, 0o600)?)
    }

    /// Excludes other writers: `holdfast cert rejoin` runs beside the process.
    fn lock(&self) -> Result<File, JoinError> {
        File::open(&self.dir).and_then(|dir| dir.lock().map(|()| dir)).map_err(|why| self.unusable(why))
    }

    pub(super) fn unusable(&self, why: io::Error) -> JoinError {
        JoinError::Files { path: self.dir.clone(), why }
    }
}
