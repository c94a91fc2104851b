//! Requests of HTTP clients, which see strings, sets and hashes as values, counters, sets and maps.

mod page;
mod read;
mod write;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::Bytes;
use sterna_core::Etag;
use sterna_core::evaluation::{KeyAnswer, KeyError, KeyRequest};

use crate::db::Db;
use crate::error::Error;
use crate::types::text::Text;
use crate::types::value::Kind;

pub use page::PagePosition;

/// Why a request has changed nothing.
enum Failure {
    /// An error for the client.
    Answer(KeyError),
    Error(Error),
}

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Self {
        Self::Answer(error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

type Result<T> = std::result::Result<T, Failure>;

/// Evaluates a request. After an error, it has changed nothing.
pub(crate) fn answer(db: &mut Db<'_>, request: &KeyRequest) -> crate::error::Result<KeyAnswer> {
    db.begin_request();
    let answer = match request {
        KeyRequest::Read(key, what) => read::read(db, key, what).map(KeyAnswer::Data),
        KeyRequest::List(query) => read::list(db, query).map(KeyAnswer::Data),
        KeyRequest::Count(from) => read::count(db, *from),
        KeyRequest::Write(change) => write::write(db, change),
    };
    db.end_command();
    match answer {
        Ok(answer) => Ok(answer),
        Err(Failure::Answer(error)) => Ok(KeyAnswer::Failed(error)),
        Err(Failure::Error(error)) => Err(error),
    }
}

/// Fails if a key has another type.
fn check_type<K: Kind>(db: &mut Db<'_>, key: &Bytes) -> Result<()> {
    match db.key_type(key)? {
        Some(other) if other != K::TYPE => Err(KeyError::WrongType(other).into()),
        Some(_) | None => Ok(()),
    }
}

fn text(db: &mut Db<'_>, key: &Bytes) -> Result<Option<Bytes>> {
    check_type::<Text>(db, key)?;
    Ok(db.read::<Text>(key)?.map(Text::get))
}

/// A string or field as a counter. It is 0 if it does not exist.
fn counter(text: Option<Bytes>) -> Result<i64> {
    let number = text.map_or(Some(0), |text| crate::parse_integer(&text));
    Ok(number.ok_or(KeyError::NoInteger)?)
}

/// Identifies a value. Scripts can compute it, too: the first 16 digits of `redis.sha1hex`.
pub fn etag(value: &[u8]) -> Etag {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, value);
    let start = hash.as_ref().first_chunk::<8>();
    Etag(start.map_or(0, |start| u64::from_be_bytes(*start)))
}
