//! Turns the errors of volume and snapshot requests into refusals with a code.

use meta_client::{CallError, QueryError};
use status::admin::AdminAnswer;
use status::problem::Code;
use volume_api::{ErrorCode, Refusal};

use crate::create::UpgradePending;

/// The refusal of a request that has failed with `error`.
pub(crate) fn refusal(error: &anyhow::Error) -> AdminAnswer {
    let is_unanswered = error.is::<CallError>() || matches!(error.downcast_ref(), Some(QueryError::Call(_)));
    let code = match error.downcast_ref::<Refusal>().map(|refusal| refusal.kind) {
        _ if is_unanswered || error.is::<UpgradePending>() => Code::Unavailable,
        Some(ErrorCode::Later) => Code::Unavailable,
        Some(ErrorCode::NotFound) => Code::NotFound,
        Some(ErrorCode::Exists) => Code::Exists,
        Some(ErrorCode::InUse) => Code::InUse,
        Some(ErrorCode::Invalid) => Code::Invalid,
        Some(ErrorCode::Full) => Code::Full,
        Some(ErrorCode::Failed) => Code::Failed,
        None => Code::Refused,
    };
    AdminAnswer::coded(code, format!("{error:#}"))
}
