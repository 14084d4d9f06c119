//! Reads one file.

use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use jumpgate_types::api::{Consistency, ContentType, Operation, Response};

use super::chunks::{Piece, pieces};
use super::manifest::{Entry, Manifest};
use super::path::FilePath;
use super::store::{Store, StoreClient};
use super::{FileError, IN_FLIGHT_MAX};

/// The file at `path`.
///
/// # Errors
/// If there is none, or the store refuses.
pub async fn open<S: Store>(store_client: &mut StoreClient<S>, path: &FilePath) -> Result<Entry, FileError> {
    store_client.entry(path).await?.ok_or(FileError::NotFound)
}

type Getting = Pin<Box<dyn Future<Output = Result<Bytes, FileError>> + Send>>;

/// A part of a file that is being read.
pub struct Download<S> {
    store: S,
    left: Box<dyn Iterator<Item = Piece> + Send>,
    in_flight: FuturesOrdered<Getting>,
}

impl<S: Store> Download<S> {
    /// The bytes `range` of a file. Requests start with [`Download::next`].
    #[must_use]
    pub fn new(store: S, manifest: &Manifest, range: Range<u64>) -> Self {
        Self { store, left: Box::new(pieces(manifest, range)), in_flight: FuturesOrdered::new() }
    }

    /// The next bytes; none at the end. A slow reader keeps only a few chunks in memory.
    pub async fn next(&mut self) -> Option<Result<Bytes, FileError>> {
        while self.in_flight.len() < IN_FLIGHT_MAX {
            let Some(piece) = self.left.next() else { break };
            self.in_flight.push_back(Box::pin(read(self.store.clone(), piece)));
        }
        self.in_flight.next().await
    }
}

async fn read<S: Store>(store: S, piece: Piece) -> Result<Bytes, FileError> {
    let (key, consistency) = (piece.upload.chunk_key(piece.index), Consistency::Linearizable);
    match store.ask(Operation::Get { key, consistency }, None).await? {
        Response::Value(value) if value.content_type.as_ref().is_some_and(ContentType::is_head) => {
            Err(FileError::Changed)
        }
        // A chunk of another size can't belong to this manifest.
        Response::Value(value) if value.bytes.len() as u64 == piece.chunk_bytes => Ok(value.bytes.0.slice(piece.part)),
        Response::Value(_) | Response::NotFound | Response::NotFoundDegraded => Err(FileError::Changed),
        _ => Err(FileError::Unexpected),
    }
}
