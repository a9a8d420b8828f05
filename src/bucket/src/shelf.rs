//! Keeps the items of a tier as objects, in the folders `pieces` and `beats`.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use ministry_cold::{Item, Shelf, ShelfCall, ShelfError};
use ministry_types::Timestamp;
use ministry_types::cold::SegmentId;
use ministry_types::text::printable;
use ministry_types::tiers::{BeatName, Bucket};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig};

use crate::keys::KeyFile;
use crate::transport::Transport;

/// Servers refuse a few requests even when they are well. The callers repeat the rest.
const RETRIES: usize = 2;
const RETRIED_FOR: Duration = Duration::from_secs(3);
/// A cluster has one or two beats, so a longer list only needs to show that there are others.
const BEATS_LISTED_MAX: usize = 10_000;
const CAUSE_CHARS_MAX: usize = 200;

/// See the module.
pub(crate) struct BucketShelf {
    store: AmazonS3,
    folder: String,
}

impl BucketShelf {
    /// Returns the shelf in a folder below the prefix of a bucket.
    pub fn new(bucket: &Bucket, folder: &str, keys: KeyFile) -> Result<BucketShelf, String> {
        let uses_tls = bucket.endpoint.as_ref().is_none_or(|url| url.starts_with("https:"));
        let retry = RetryConfig {
            max_retries: RETRIES,
            retry_timeout: RETRIED_FOR,
            ..RetryConfig::default()
        };
        let builder = AmazonS3Builder::new()
            .with_bucket_name(&bucket.name)
            .with_region(&bucket.region)
            .with_credentials(Arc::new(keys))
            .with_http_connector(Transport::new(uses_tls)?)
            .with_disable_bulk_delete(true)
            .with_retry(retry);
        if bucket.endpoint.as_ref().is_some_and(|url| !is_url(url)) {
            return Err("its endpoint is no URL".to_owned());
        }
        let builder =
            bucket.endpoint.iter().fold(builder, |builder, url| builder.with_endpoint(url));
        let store = builder.build().map_err(|error| cause(&error))?;
        Ok(BucketShelf { store, folder: format!("{}/{folder}", bucket.prefix) })
    }

    fn path(&self, item: Item) -> Path {
        match item {
            Item::Piece(id) => format!("{}/pieces/{id}", self.folder),
            Item::Beat(name) => {
                format!("{}/beats/{:032x}", self.folder, u128::from_be_bytes(name.0))
            }
        }
        .into()
    }
}

/// The library expects that both of its parsers accept an endpoint.
fn is_url(url: &str) -> bool {
    url.parse::<http::Uri>().is_ok() && url::Url::parse(url).is_ok()
}

/// Returns the innermost cause. That of a refusal ends with its code.
fn cause(error: &object_store::Error) -> String {
    let all =
        std::iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source());
    let text = all.last().map(ToString::to_string).unwrap_or_default();
    printable(&String::from_iter(text.chars().take(CAUSE_CHARS_MAX)))
}

fn has_code(error: &object_store::Error, code: &str) -> bool {
    cause(error).rsplit_once(": ").is_some_and(|(_, last)| last == code)
}

/// Only the server's own word makes a piece missing. A proxy or an absent bucket answers 404 too.
fn failure(error: &object_store::Error) -> ShelfError {
    let (cause, is) = (cause(error), |code| has_code(error, code));
    let meaning = if is("NoSuchKey") {
        return ShelfError::Missing;
    } else if is("NoSuchBucket") {
        "the bucket does not exist"
    } else if is("InvalidAccessKeyId") || is("SignatureDoesNotMatch") || is("ExpiredToken") {
        "the server refuses the keys"
    } else if is("AccessDenied") {
        "the keys lack the right"
    } else if is("RequestTimeTooSkewed") {
        "the clocks of this node and of the server differ"
    } else if is("InvalidObjectState") {
        "the piece is in an archive class"
    } else {
        return ShelfError::Unavailable(cause);
    };
    let status = cause.split_once("code: ").map_or(&*cause, |(_, status)| status);
    ShelfError::Unavailable(format!("{meaning} ({status})"))
}

fn beat_of(object: &ObjectMeta) -> Option<(BeatName, Timestamp)> {
    let name = u128::from_str_radix(object.location.filename()?, 16).ok()?;
    Some((BeatName(name.to_be_bytes()), Timestamp(object.last_modified.timestamp_nanos_opt()?)))
}

impl Shelf for BucketShelf {
    fn put(&self, item: Item, bytes: Bytes) -> ShelfCall<'_, ()> {
        Box::pin(async move {
            let put = self.store.put(&self.path(item), bytes.into()).await;
            put.map(drop).map_err(|error| failure(&error))
        })
    }

    fn get(&self, id: SegmentId, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        Box::pin(async move {
            match self.store.get_range(&self.path(Item::Piece(id)), bytes).await {
                Err(error) if has_code(&error, "InvalidRange") => Ok(Bytes::new()),
                found => found.map_err(|error| failure(&error)),
            }
        })
    }

    fn delete(&self, item: Item) -> ShelfCall<'_, ()> {
        Box::pin(async move {
            match self.store.delete(&self.path(item)).await.map_err(|error| failure(&error)) {
                Err(ShelfError::Missing) => Ok(()),
                deleted => deleted,
            }
        })
    }

    fn beats(&self) -> ShelfCall<'_, BTreeMap<BeatName, Timestamp>> {
        Box::pin(async move {
            let listed = self.store.list(Some(&format!("{}/beats", self.folder).into()));
            let listed: Result<Vec<_>, _> = listed.take(BEATS_LISTED_MAX).try_collect().await;
            Ok(listed.map_err(|error| failure(&error))?.iter().filter_map(beat_of).collect())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_code_makes_a_piece_missing() {
        let is_missing = |code: &str| {
            let source = format!("status code: 404 Not Found: {code}").into();
            failure(&object_store::Error::NotFound { path: "NoSuchKey".to_owned(), source })
                == ShelfError::Missing
        };
        assert_eq!(["NoSuchKey", "NoSuchBucket", ""].map(is_missing), [true, false, false]);
    }
}
