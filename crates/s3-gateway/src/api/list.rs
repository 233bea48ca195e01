//! Both versions of `ListObjects`.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::{S3Error, S3Request, S3Response, S3Result, dto, s3_error};
use tokio::sync::Semaphore;

use super::{Api, owner};
use crate::bucket::Bucket;
use crate::bucket::listing::{Item, Page, Query};
use crate::bucket::sorted::{SortedDirectories, WINDOW_BYTES};
use crate::conditions::timestamp;

/// The items on a page, as in S3.
const PAGE_MAX: i32 = 1000;

/// Pages that are put together at the same time.
const CONCURRENT: usize = 32;

/// What `encoding-type=url` escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'*');

/// The least that must be escaped. Some SDKs decode the prefix in a response of version 1, but boto3 does not.
const ESCAPED_IN_V1_PREFIX: &AsciiSet = &CONTROLS.remove(b'\t').remove(b'\n').add(b'%').add(b'+');

/// The state that listings share.
pub(super) struct Listings {
    sorted: SortedDirectories,
    turns: Semaphore,
    /// Identifies this process in continuation tokens, whose times count from `started`.
    boot: u64,
    started: Instant,
}

impl Listings {
    pub(super) fn new(boot: u64) -> Listings {
        let sorted = SortedDirectories::new(WINDOW_BYTES);
        Listings { sorted, turns: Semaphore::new(CONCURRENT), boot, started: Instant::now() }
    }

    async fn page(&self, bucket: &Bucket, query: Query<'_>, began: Instant) -> S3Result<Page<Item>> {
        let _turn = self.turns.acquire().await.map_err(S3Error::internal_error)?;
        bucket.list(&self.sorted, query, began).await
    }

    fn token(&self, began: Instant, last_key: &str) -> String {
        let nanos = began.duration_since(self.started).as_nanos();
        BASE64_URL_SAFE_NO_PAD.encode(format!("{} {nanos} {last_key}", self.boot))
    }

    /// When the listing began, and its last key. A listing from another process counts as beginning now.
    fn parse_token(&self, token: &str) -> Option<(Instant, String)> {
        let text = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(token).ok()?).ok()?;
        let mut fields = text.splitn(3, ' ');
        let (boot, nanos): (u64, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let now = Instant::now();
        let began = self.started.checked_add(Duration::from_nanos(nanos)).filter(|_| boot == self.boot);
        Some((began.map_or(now, |began| began.min(now)), fields.next()?.to_owned()))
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
    let page = api.listings.page(&bucket, query, Instant::now()).await?;
    let (contents, prefixes) = render(&page, encoding, true);
    Ok(S3Response::new(dto::ListObjectsOutput {
        name: Some(input.bucket),
        prefix: Some(encoding.escape(query.prefix, ESCAPED_IN_V1_PREFIX)),
        delimiter: encoding.unless_empty(query.delimiter),
        marker: Some(encoding.apply(query.after)),
        max_keys: Some(query.max as i32),
        encoding_type: input.encoding_type,
        is_truncated: Some(page.is_truncated),
        next_marker: page.next().map(|item| encoding.apply(&item.key)),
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
    let (began, after) = match input.continuation_token.as_deref() {
        None | Some("") => (Instant::now(), query.after.to_owned()),
        Some(token) => api.listings.parse_token(token).ok_or_else(invalid)?,
    };
    let page = api.listings.page(&bucket, Query { after: &after, ..query }, began).await?;
    let (contents, prefixes) = render(&page, encoding, input.fetch_owner == Some(true));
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
        next_continuation_token: page.next().map(|item| api.listings.token(began, &item.key)),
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
