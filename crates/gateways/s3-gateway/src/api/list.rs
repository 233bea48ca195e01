//! Both versions of `ListObjects`.

mod continuation;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use gateway::{Gateway, VolumeId};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::{S3Error, S3Request, S3Response, S3Result, dto, s3_error};
use tokio::sync::Semaphore;

use self::continuation::{Continuations, Listing};
use super::{Api, owner};
use crate::bucket::Bucket;
use crate::bucket::listing::{Item, Listed, Page, Query};
use crate::conditions::timestamp;

/// The items on a page, as in S3.
const PAGE_MAX: i32 = 1000;

/// Pages of one bucket that are put together at the same time.
const CONCURRENT: usize = 32;

/// The same for one prefix.
const CONCURRENT_OF_PREFIX: usize = 8;

const PREFIX_CLASSES: usize = 64;

/// What `encoding-type=url` escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'*');

/// The least that must be escaped. Some SDKs decode the prefix in a response of version 1, but boto3 does not.
const ESCAPED_IN_V1_PREFIX: &AsciiSet = &CONTROLS.remove(b'\t').remove(b'\n').add(b'%').add(b'+');

/// The state that listings share.
pub(super) struct Listings {
    continuations: Continuations,
    turns: HashMap<VolumeId, Turns>,
    hasher: RandomState,
}

/// Limits the pages of a bucket that are put together at the same time. Those that wait for one directory, because a failed
/// client holds its lease, cannot use up the turns of other prefixes or buckets.
struct Turns {
    of_bucket: Semaphore,
    /// By the hash of the prefix.
    of_prefix: [Semaphore; PREFIX_CLASSES],
}

impl Listings {
    pub(super) fn new(gateway: &Gateway) -> Listings {
        let turns = || Turns {
            of_bucket: Semaphore::new(CONCURRENT),
            of_prefix: std::array::from_fn(|_| Semaphore::new(CONCURRENT_OF_PREFIX)),
        };
        Listings {
            continuations: Continuations::new(gateway.boot()),
            turns: gateway.volumes().iter().map(|volume| (volume.id(), turns())).collect(),
            hasher: RandomState::new(),
        }
    }

    async fn page(&self, bucket: &Bucket, query: Query<'_>, listing: Listing) -> S3Result<Listed> {
        let turns = &self.turns[&bucket.volume.id()];
        let class = self.hasher.hash_one(query.prefix) as usize % PREFIX_CLASSES;
        let _of_prefix = turns.of_prefix[class].acquire().await.map_err(S3Error::internal_error)?;
        let _of_bucket = turns.of_bucket.acquire().await.map_err(S3Error::internal_error)?;
        bucket.list(query, listing.began).await
    }
}

/// How a response spells keys.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    Plain,
    Url,
}

impl Encoding {
    pub(super) fn parse(name: Option<&dto::EncodingType>) -> S3Result<Encoding> {
        match name.map(dto::EncodingType::as_str) {
            None => Ok(Encoding::Plain),
            Some(dto::EncodingType::URL) => Ok(Encoding::Url),
            Some(_) => Err(s3_error!(InvalidArgument, "the only encoding-type is url")),
        }
    }

    pub(super) fn apply(self, text: &str) -> String {
        self.escape(text, ESCAPED)
    }

    fn escape(self, text: &str, escaped: &'static AsciiSet) -> String {
        match self {
            Encoding::Plain => text.to_owned(),
            Encoding::Url => utf8_percent_encode(text, escaped).to_string(),
        }
    }

    pub(super) fn unless_empty(self, text: &str) -> Option<String> {
        (!text.is_empty()).then(|| self.apply(text))
    }
}

pub(super) fn page_size(asked: Option<i32>) -> S3Result<usize> {
    let size = asked.unwrap_or(PAGE_MAX).min(PAGE_MAX);
    size.try_into().map_err(|_| s3_error!(InvalidArgument, "the size of a page cannot be negative"))
}

/// The query from a request's prefix, delimiter and marker.
pub(super) fn query(texts: [&Option<String>; 3], max: Option<i32>) -> S3Result<Query<'_>> {
    let [prefix, delimiter, after] = texts.map(|text| text.as_deref().unwrap_or_default());
    Ok(Query { prefix, delimiter, after, max: page_size(max)? })
}

pub(super) async fn v1(
    api: &Api,
    request: S3Request<dto::ListObjectsInput>,
) -> S3Result<S3Response<dto::ListObjectsOutput>> {
    let (bucket, input) = (api.bucket(&request, &request.input.bucket)?, request.input);
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let query = query([&input.prefix, &input.delimiter, &input.marker], input.max_keys)?;
    let listing = api.listings.continuations.of_marker(query.after);
    let listed = api.listings.page(&bucket, query, listing).await?;
    let (contents, prefixes) = render(&listed.page, encoding, true);
    Ok(S3Response::new(dto::ListObjectsOutput {
        name: Some(input.bucket),
        prefix: Some(encoding.escape(query.prefix, ESCAPED_IN_V1_PREFIX)),
        delimiter: encoding.unless_empty(query.delimiter),
        marker: Some(encoding.apply(query.after)),
        max_keys: Some(query.max as i32),
        encoding_type: input.encoding_type,
        is_truncated: Some(listed.page.is_truncated),
        next_marker: listing.marker(&listed).map(|marker| encoding.apply(&marker)),
        contents: Some(contents),
        common_prefixes: Some(prefixes),
        ..Default::default()
    }))
}

pub(super) async fn v2(
    api: &Api,
    request: S3Request<dto::ListObjectsV2Input>,
) -> S3Result<S3Response<dto::ListObjectsV2Output>> {
    let (bucket, input) = (api.bucket(&request, &request.input.bucket)?, request.input);
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let query = query([&input.prefix, &input.delimiter, &input.start_after], input.max_keys)?;
    let invalid = || s3_error!(InvalidArgument, "the continuation token is invalid");
    let (listing, after) = match input.continuation_token.as_deref() {
        None | Some("") => (api.listings.continuations.begin(), query.after.to_owned()),
        Some(token) => api.listings.continuations.parse_token(token).ok_or_else(invalid)?,
    };
    let listed = api.listings.page(&bucket, Query { after: &after, ..query }, listing).await?;
    let page = &listed.page;
    let (contents, prefixes) = render(page, encoding, input.fetch_owner == Some(true));
    Ok(S3Response::new(dto::ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: Some(encoding.apply(query.prefix)),
        delimiter: encoding.unless_empty(query.delimiter),
        start_after: encoding.unless_empty(query.after),
        continuation_token: input.continuation_token,
        max_keys: Some(query.max as i32),
        encoding_type: input.encoding_type,
        key_count: Some(page.items.len() as i32),
        is_truncated: Some(page.is_truncated),
        next_continuation_token: listing.token(&listed),
        contents: Some(contents),
        common_prefixes: Some(prefixes),
        ..Default::default()
    }))
}

fn render(
    page: &Page<Item>,
    encoding: Encoding,
    with_owner: bool,
) -> (Vec<dto::Object>, Vec<dto::CommonPrefix>) {
    let (mut objects, mut prefixes) = (Vec::new(), Vec::new());
    for item in &page.items {
        let key = Some(encoding.apply(&item.key));
        match &item.object {
            None => prefixes.push(dto::CommonPrefix { prefix: key }),
            Some((attr, etag)) => objects.push(dto::Object {
                key,
                size: attr.size.try_into().ok(),
                e_tag: Some(dto::ETag::Strong(etag.clone())),
                last_modified: Some(timestamp(attr.mtime)),
                owner: with_owner.then(|| owner(attr.uid)),
                storage_class: Some(dto::ObjectStorageClass::from_static(dto::ObjectStorageClass::STANDARD)),
                ..Default::default()
            }),
        }
    }
    (objects, prefixes)
}
