//! Web identities.

use std::time::Duration;

use futures_util::future::join_all;
use object::ObjectStore;

use super::fake::{Fake, Fault, config, error};
use crate::{Config, ConfigError, CredentialSource, S3Store};

const STS: [(&str, &str); 2] = [("AWS_WEB_IDENTITY_TOKEN_FILE", "FILE"), ("AWS_ROLE_ARN", "arn:role/a")];

fn set_token(fake: &Fake, token: &str) {
    std::fs::write(fake.dir.path().join("token"), format!("\u{feff}{token}\r\n")).expect("write");
}

/// `FILE` in a value stands for the token's file.
fn open(variables: &[(&str, &str)]) -> Result<(Fake, S3Store), ConfigError> {
    let fake = Fake::new();
    set_token(&fake, "token-1\n");
    let file = fake.dir.path().join("token").display().to_string();
    let environment =
        |name: &str| Some(variables.iter().find(|(key, _)| *key == name)?.1.replace("FILE", &file));
    let credentials = CredentialSource::WebIdentity { sts_endpoint: None };
    let store = fake.open(Config { credentials, ..config(&fake.dir, "http://127.0.0.1") }, &environment)?;
    Ok((fake, store))
}

/// For each request since the last call, the token that it has exchanged, or the key that has signed it.
fn used(fake: &Fake) -> Vec<String> {
    let used = fake.take_requests().into_iter().map(|request| {
        let text = request.authorization + &String::from_utf8_lossy(&request.body);
        let mut words = text.split(['=', '/']);
        words
            .find(|word| word.starts_with("key") || word.starts_with("token-"))
            .unwrap_or_default()
            .to_owned()
    });
    used.collect()
}

async fn wait(minutes: u64) {
    tokio::time::sleep(Duration::from_secs(minutes * 60)).await;
}

#[tokio::test(start_paused = true)]
async fn credentials_are_shared_and_renewed_with_the_current_token() {
    let (fake, store) = open(&STS).expect("valid settings");
    fake.fail([Fault::Late(1)]);
    assert_eq!(join_all([store.delete("a"), store.delete("b")]).await, [Ok(()), Ok(())]);
    assert_eq!(used(&fake), ["token-1", "key1", "key1"]);

    set_token(&fake, "token-2");
    wait(25).await;
    store.delete("a").await.expect("deleted");
    wait(10).await;
    store.delete("a").await.expect("deleted");
    assert_eq!(used(&fake), ["key1", "token-2", "key2"]);

    fake.fail([error(400, "ExpiredToken")]);
    store.delete("a").await.expect("deleted");
    assert_eq!(used(&fake), ["key2", "token-2", "key3"]);
}

#[tokio::test(start_paused = true)]
async fn denied_credentials_are_renewed_once_a_minute() {
    let (fake, store) = open(&STS).expect("valid settings");
    store.delete("a").await.expect("deleted");
    wait(2).await;
    fake.take_requests();
    for _ in 0..2 {
        fake.fail([error(403, "AccessDenied")]);
        store.delete("a").await.expect_err("denied");
        store.delete("a").await.expect("deleted");
    }
    assert_eq!(used(&fake), ["key1", "token-1", "key2", "key2", "key2"]);
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_sts_matters_only_when_the_credentials_have_expired() {
    let (fake, store) = open(&STS).expect("valid settings");
    fake.fail([error(503, ""), Fault::Reset]);
    store.replace("a", vec![1]).await.expect("written");
    assert_eq!(used(&fake), ["token-1", "token-1", "token-1", "key1"]);

    wait(45).await;
    fake.fail([error(503, "")]);
    for _ in 0..2 {
        store.delete("a").await.expect("deleted");
    }
    assert_eq!(used(&fake), ["token-1", "key1", "key1"]);

    wait(20).await;
    let denial = "<ErrorResponse><Error><Code>AccessDenied</Code><Message>bad token-1</Message></Error></ErrorResponse>";
    fake.fail([Fault::Answer(403, denial.into())]);
    let refused = store.delete("a").await.expect_err("no credentials").to_string();
    assert!(refused.contains("trust policy") && refused.contains("403 AccessDenied"), "{refused}");
    assert!(!refused.contains("token-1"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn pod_identity_sends_its_token_only_to_a_local_agent() {
    let agent = |url| {
        [("AWS_CONTAINER_CREDENTIALS_FULL_URI", url), ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "FILE")]
    };
    let (fake, store) = open(&agent("http://127.0.0.1/v1/credentials")).expect("valid settings");
    store.delete("a").await.expect("deleted");
    assert_eq!(used(&fake), ["token-1", "key1"]);
    assert_eq!(
        open(&agent("http://elsewhere.test/v1/credentials")).err(),
        Some(ConfigError::PodIdentityAgent)
    );
}

#[test]
fn a_missing_identity_is_refused_at_the_start() {
    assert_eq!(open(&[]).err(), Some(ConfigError::NoIdentity));
    let missing = open(&[("AWS_WEB_IDENTITY_TOKEN_FILE", "FILE.missing")]).err();
    assert!(matches!(missing, Some(ConfigError::Credentials { .. })));
}
