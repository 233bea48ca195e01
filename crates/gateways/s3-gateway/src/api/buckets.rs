//! Requests about buckets. Buckets are volumes, so clients can neither create nor delete them.

use gateway::Ino;
use s3s::{S3ErrorCode, S3Request, S3Response, S3Result, dto};

use super::{Api, access_key, owner};
use crate::bucket::listing::Page;
use crate::conditions::timestamp;
use crate::errors::{of_errno, unsupported};

pub(super) async fn list(
    api: &Api,
    request: S3Request<dto::ListBucketsInput>,
) -> S3Result<S3Response<dto::ListBucketsOutput>> {
    let (key, input) = (access_key(&request)?, &request.input);
    let (prefix, after) = (input.prefix.as_deref().unwrap_or_default(), input.continuation_token.as_deref());
    let is_listed = |name: &str| key.may_use(name) && name.starts_with(prefix) && Some(name) > after;
    let volumes = api.gateway.volumes().iter().filter(|volume| is_listed(volume.name())).collect();
    let page =
        Page::first(volumes, input.max_buckets.and_then(|max| max.try_into().ok()).unwrap_or(usize::MAX));
    let mut buckets = Vec::new();
    for volume in &page.items {
        let creation_date = Some(timestamp(volume.getattr(Ino::ROOT).await.map_err(of_errno)?.btime));
        buckets.push(dto::Bucket {
            name: Some(volume.name().to_owned()),
            creation_date,
            bucket_region: None,
        });
    }
    Ok(S3Response::new(dto::ListBucketsOutput {
        buckets: Some(buckets),
        continuation_token: page.next().map(|volume| volume.name().to_owned()),
        owner: Some(owner(key.caller().uid)),
        prefix: input.prefix.clone(),
    }))
}

/// Succeeds for a bucket that exists, because clients such as rclone create it before each upload.
pub(super) async fn create(
    api: &Api,
    request: S3Request<dto::CreateBucketInput>,
) -> S3Result<S3Response<dto::CreateBucketOutput>> {
    empty_response(api, &request, &request.input.bucket).map_err(|error| match error.code() {
        S3ErrorCode::NoSuchBucket => {
            unsupported("creating buckets; create a volume and add it to the gateway")
        }
        _ => error,
    })
}

pub(super) async fn head(
    api: &Api,
    request: S3Request<dto::HeadBucketInput>,
) -> S3Result<S3Response<dto::HeadBucketOutput>> {
    empty_response(api, &request, &request.input.bucket)
}

pub(super) async fn location(
    api: &Api,
    request: S3Request<dto::GetBucketLocationInput>,
) -> S3Result<S3Response<dto::GetBucketLocationOutput>> {
    empty_response(api, &request, &request.input.bucket)
}

pub(super) async fn versioning(
    api: &Api,
    request: S3Request<dto::GetBucketVersioningInput>,
) -> S3Result<S3Response<dto::GetBucketVersioningOutput>> {
    empty_response(api, &request, &request.input.bucket)
}

fn empty_response<I, O: Default>(api: &Api, request: &S3Request<I>, bucket: &str) -> S3Result<S3Response<O>> {
    api.bucket(request, bucket).map(|_| S3Response::new(O::default()))
}
