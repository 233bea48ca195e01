//! Creates, lists and revokes join tokens.

use std::collections::BTreeMap;

use enroll::join::{Refusal, Token};
use identity::Role;
use status::token::{TokenReport, TokenRequest};
use types::Feature;

use super::records::{TOKEN, TokenRecord, hash};
use super::{Issuer, later, never};

/// The most tokens that exist at once.
const TOKENS_MAX: usize = 1000;

/// The most volumes that a token names.
const VOLUMES_MAX: usize = 256;

/// The longest validity of a token, in seconds.
const SECONDS_MAX: u64 = 365 * 24 * 60 * 60;

/// How long an expired token stays listed, in seconds.
const EXPIRED_KEPT: u64 = 24 * 60 * 60;

impl Issuer {
    /// Carries out a request, durably.
    pub(super) async fn tokens(&self, by: &str, request: TokenRequest) -> Result<Vec<TokenReport>, Refusal> {
        let mut memory = self.turn().await?;
        let (ca, _) = self.current(&mut memory).await?;
        let (driver, now) = (self.driver(), self.driver().wall());
        for (id, token) in driver.records_under::<TokenRecord>(TOKEN) {
            if now > token.expires + EXPIRED_KEPT {
                driver.delete_record(&format!("{TOKEN}{id}")).await.map_err(later)?;
            }
        }
        let mut all = driver.records_under::<TokenRecord>(TOKEN);
        let report = |(id, token): (String, TokenRecord)| {
            let state = token.state(&ca, now);
            let TokenRecord { roles, expires, uses, used, volumes, by, .. } = token;
            let volumes = volumes.into_keys().collect();
            TokenReport { id, roles, state, expires, used, uses, volumes, by, token: None }
        };
        match request {
            TokenRequest::List => Ok(all.into_iter().map(report).collect()),
            TokenRequest::Revoke { id } => {
                let token = all
                    .remove(&id)
                    .ok_or_else(|| never("no token has this ID; `holdfast token list` shows the IDs"))?;
                driver.delete_record(&format!("{TOKEN}{id}")).await.map_err(later)?;
                tracing::info!(id, by, "revoked a join token");
                Ok(vec![report((id, token))])
            }
            TokenRequest::Create { mut roles, seconds, uses, volumes } => {
                roles.iter().try_for_each(|role| Role::parse(role).map(drop)).map_err(never)?;
                roles.sort();
                roles.dedup();
                if roles.is_empty() || uses == Some(0) || !(1..=SECONDS_MAX).contains(&seconds) {
                    return Err(never(
                        "a token needs a role, at least one use, and a lifetime of at most a year",
                    ));
                }
                if all.len() >= TOKENS_MAX {
                    return Err(never(format!("there are {TOKENS_MAX} tokens already; revoke some first")));
                }
                let volumes = self.find_volumes(&roles, volumes).await?;
                let token = Token::new(ca.authorities.clone(), self.addresses()).map_err(later)?;
                if all.contains_key(&token.id) {
                    return Err(later("the random ID of the token is taken; try again"));
                }
                let record = TokenRecord {
                    hash: hash(&token.secret),
                    roles,
                    authorities: token.authorities.clone(),
                    expires: now + seconds,
                    uses,
                    volumes,
                    by: by.to_owned(),
                    ..TokenRecord::default()
                };
                driver.put_record(&format!("{TOKEN}{}", token.id), &record).await.map_err(later)?;
                tracing::info!(id = token.id, roles = record.roles.join(","), by, "created a join token");
                Ok(vec![TokenReport { token: Some(token.text()), ..report((token.id, record)) }])
            }
        }
    }

    /// The IDs of the volumes that a new token with these roles names.
    async fn find_volumes(
        &self,
        roles: &[String],
        names: Vec<String>,
    ) -> Result<BTreeMap<String, u32>, Refusal> {
        let mut found = BTreeMap::new();
        if names.is_empty() {
            return Ok(found);
        }
        if roles.iter().any(|role| role != Role::Client.as_str()) {
            return Err(never(
                "only a token with the single role client can name volumes; the other roles reach all of them",
            ));
        }
        if names.len() > VOLUMES_MAX {
            return Err(never(format!("a token can name at most {VOLUMES_MAX} volumes")));
        }
        // An older leader would ignore the limit.
        if !self.driver().has(Feature::LimitedTokens) {
            return Err(never(
                "a token can name volumes once the upgrade has finished; see `holdfast status`",
            ));
        }
        for name in names {
            let id = self.grants.find(&name).await.map_err(later)?;
            let id = id.ok_or_else(|| never(format!("volume {name} does not exist; create it first")))?;
            found.insert(name, id);
        }
        Ok(found)
    }
}
