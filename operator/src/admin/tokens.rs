//! Authentication: a caller shows a token of one of two ServiceAccounts, and the API server reviews it for each request.
//!
//! The accounts have no rights in Kubernetes. RBAC on `serviceaccounts/token` decides who can get their tokens.

use admin_api::{Caller, HttpError};
use hyper::{HeaderMap, StatusCode};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::api::PostParams;
use kube::{Api, Client};
use status::api::Access;

use crate::Operator;
use crate::api::{reason, with_timeout};

/// The audience of the tokens. Neither the API server nor enrollment accepts it.
pub const AUDIENCE: &str = "holdfast.io/api";

/// The ServiceAccounts, the more powerful first.
pub const ACCOUNTS: [(&str, Access); 2] =
    [("holdfast-admin", Access::Admin), ("holdfast-viewer", Access::Viewer)];

/// The header in which the command names its user for audit trails. It grants nothing.
pub const USER_HEADER: &str = "holdfast-user";

const TOKEN_MAX: usize = 8 << 10;

/// With the account, a user's name must fit into the history of a job.
const USER_MAX: usize = 46;

/// The bearer token of a request.
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get("authorization")?.to_str().ok()?.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && (1..=TOKEN_MAX).contains(&token.len())).then_some(token)
}

/// Asks the API server whose token this is. Without an audience, it must be one for the API server itself.
pub async fn review(client: &Client, token: &str, audience: Option<&str>) -> kube::Result<TokenReviewStatus> {
    let audiences = audience.map(|audience| vec![audience.to_owned()]);
    let spec = TokenReviewSpec { token: Some(token.to_owned()), audiences };
    let review = TokenReview { spec, ..TokenReview::default() };
    let review = Api::all(client.clone()).create(&PostParams::default(), &review).await?;
    Ok(review.status.unwrap_or_default())
}

pub(super) async fn authenticate(operator: &Operator, headers: &HeaderMap) -> Result<Caller, HttpError> {
    let namespace = &operator.settings.namespace;
    let refuse = |status, why: &str| {
        HttpError::new(
            status,
            format!(
                "{why}; get one with `kubectl -n {namespace} create token holdfast-viewer --audience {AUDIENCE}`"
            ),
        )
    };
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let token =
        bearer(headers).ok_or_else(|| refuse(StatusCode::UNAUTHORIZED, "the request has no bearer token"))?;
    let status = with_timeout(review(&operator.client, token, Some(AUDIENCE)))
        .await
        .map_err(|error| HttpError::unavailable(format!("cannot verify the token: {}", reason(&error))))?;
    if status.authenticated != Some(true) || !status.audiences.iter().flatten().any(|one| one == AUDIENCE) {
        return Err(refuse(
            StatusCode::UNAUTHORIZED,
            "the token is invalid, has expired, or is for another audience",
        ));
    }
    let user = status.user.unwrap_or_default();
    let is_it = |(account, _): &(&str, Access)| {
        user.username == Some(format!("system:serviceaccount:{namespace}:{account}"))
    };
    let Some((account, access)) = ACCOUNTS.into_iter().find(is_it) else {
        return Err(refuse(
            StatusCode::FORBIDDEN,
            "the token belongs to neither holdfast-viewer nor holdfast-admin",
        ));
    };
    Ok(Caller {
        name: account.to_owned(),
        user: header(USER_HEADER).map(|name| name.chars().take(USER_MAX).collect()),
        credential: user
            .extra
            .and_then(|mut extra| extra.remove("authentication.kubernetes.io/credential-id")?.pop()),
        access,
    })
}

#[cfg(test)]
mod tests {
    use hyper::HeaderMap;
    use serde_json::json;
    use status::api::Access;

    use super::{AUDIENCE, authenticate};
    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn only_a_valid_token_of_our_accounts_for_our_audience_gets_in() {
        const REVIEW: &str = "POST /apis/authentication.k8s.io/v1/tokenreviews";
        let (mock, operator) = MockApi::start().await;
        let outcome = async |headers: &HeaderMap| {
            authenticate(&operator, headers)
                .await
                .map(|caller| caller.access)
                .map_err(|failure| failure.status.as_u16())
        };
        assert_eq!(outcome(&HeaderMap::new()).await, Err(401));
        let headers = HeaderMap::from_iter([(hyper::header::AUTHORIZATION, "Bearer t".parse().unwrap())]);
        for (authenticated, audience, account, expected) in [
            (true, AUDIENCE, "storage:holdfast-admin", Ok(Access::Admin)),
            (true, AUDIENCE, "storage:holdfast-viewer", Ok(Access::Viewer)),
            (false, AUDIENCE, "storage:holdfast-admin", Err(401)),
            (true, "kubernetes", "storage:holdfast-admin", Err(401)),
            (true, AUDIENCE, "other:holdfast-admin", Err(403)),
            (true, AUDIENCE, "storage:holdfast-agent", Err(403)),
        ] {
            let user = json!({"username": format!("system:serviceaccount:{account}")});
            let status = json!({"authenticated": authenticated, "audiences": [audience], "user": user});
            mock.reply(REVIEW, json!({"metadata": {}, "spec": {}, "status": status}));
            assert_eq!(outcome(&headers).await, expected, "{status}");
            assert_eq!(mock.changes()[0].body["spec"], json!({"token": "t", "audiences": [AUDIENCE]}));
        }
        mock.fail(REVIEW);
        assert_eq!(outcome(&headers).await, Err(503));
    }
}
