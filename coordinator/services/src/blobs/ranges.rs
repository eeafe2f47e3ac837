//! Reads part of a blob. A part cannot be checked against the blob's SHA-256, so the reader checks the assembled file.

use super::{Blobs, Content};
use coordinator_tracking::BlobError;
use futures::{StreamExt as _, TryStreamExt as _, future};
use object_store::GetOptions;
use std::ops::Range;

impl Blobs {
    /// Streams a range that is not empty and lies within the blob.
    pub async fn get_range(&self, sha256: &str, range: Range<u64>) -> Result<Content, BlobError> {
        if self.guard.is_deleted(sha256) {
            return Err(BlobError::NotFound(sha256.to_owned()));
        }
        match self.local.get_range(sha256, range.clone()).await {
            Err(BlobError::NotFound(_)) => {}
            found => return found,
        }
        if let Ok(Some(bucket)) = self.bucket().await {
            let options = GetOptions {
                range: Some(range.clone().into()),
                ..GetOptions::default()
            };
            if let Ok(found) = bucket
                .store()
                .get_opts(&bucket.blob_key(sha256)?, options)
                .await
            {
                return Ok(found
                    .into_stream()
                    .map_err(move |error| bucket.failed(error))
                    .boxed());
            }
        }
        // Peers send only complete blobs. If no peer has this one, `get` reports why it cannot be read.
        Ok(slice(self.get(sha256).await?, range))
    }
}

fn slice(content: Content, range: Range<u64>) -> Content {
    let sliced = content.scan(0, move |position: &mut u64, chunk| {
        let start = *position;
        let chunk = chunk.map(|chunk| {
            *position += chunk.len() as u64;
            let index = |offset: u64| (offset.clamp(start, *position) - start) as usize;
            chunk.slice(index(range.start)..index(range.end))
        });
        future::ready((start < range.end).then_some(chunk))
    });
    sliced.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[tokio::test]
    async fn slice_returns_every_range_across_chunks() {
        for end in 1..=8 {
            for start in 0..end {
                let chunks = ["abc", "d", "efgh"].map(|chunk| Ok(Bytes::from(chunk)));
                let sliced = slice(
                    futures::stream::iter(chunks).boxed(),
                    start as u64..end as u64,
                );
                let sliced: Vec<Bytes> = sliced.try_collect().await.unwrap();
                assert_eq!(sliced.concat(), b"abcdefgh"[start..end]);
            }
        }
    }
}
