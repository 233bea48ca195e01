//! Requests that name a version of an object.

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};

/// The ID under which a bucket lists an object that was written without versioning.
const UNVERSIONED: &str = "null";

/// Sends a request for `version`. A store without versioning, such as versitygw, may list the ID `null` and yet refuse it. The
/// object has no other version there, so the request is repeated without an ID.
pub(crate) async fn send_for<T, E: ProvideErrorMetadata, F: Future<Output = Result<T, SdkError<E>>>>(
    version: Option<&str>,
    send: impl Fn(Option<String>) -> F,
) -> Result<T, SdkError<E>> {
    match send(version.map(Into::into)).await {
        Err(error) if version == Some(UNVERSIONED) && error.code() == Some("InvalidArgument") => {}
        answer => return answer,
    }
    send(None).await
}
