//! Asks the partitions of a keyspace what they have under the names of an erasure.

use bytes::Bytes;
use futures_util::future::try_join_all;
use sterna_core::state::erase::{EraseData, EraseStep, Keys, RecordPage};
use sterna_core::{
    Consistency, Data, Duration, Element, KeyQuery, Listed, Operation, Outcome, RecordKey,
    RegionId, Request, Token,
};
use sterna_placement::Keyspace;

use super::ErasureError;
use super::cursor::Searches;
use crate::cluster::Cluster;

/// Each search asks about so many keys at a time whether they exist.
const CONCURRENT_KEYS: usize = 16;
/// The first request about a key reads so many records. Most keys have few, and what it reads beyond them is wasted.
const FIRST_VISITS_MAX: usize = 8;
/// Each further request about a large key reads so many.
const VISITS_MAX: usize = 16_384;

/// The partitions of a keyspace.
#[derive(Clone, Copy)]
pub struct Partitions<'a> {
    /// The node that asks them.
    pub cluster: &'a dyn Cluster,
    /// The keyspace. It must be in the region of that node.
    pub keyspace: &'a Keyspace,
    /// The time limit of each request.
    pub timeout: Duration,
}

/// Whether some searches have found data.
#[derive(Clone, Copy, Debug)]
pub enum Sighting {
    /// They have.
    Data,
    /// They have not, but have further pages.
    NoneSoFar,
    /// They have ended without any.
    None,
}

impl Partitions<'_> {
    /// Takes a page of a few searches, and changes nothing. Data is what a client can read, which includes kept conflicts.
    ///
    /// # Errors
    /// A partition does not answer.
    pub async fn look(
        &self,
        all: &[(u16, Keys)],
        searches: &mut Searches<Vec<u8>>,
    ) -> Result<Sighting, ErasureError> {
        let pages = searches.next_pages(all.len());
        if pages.is_empty() {
            return Ok(Sighting::None);
        }

        let pages = pages.into_iter().map(|(number, at)| async move {
            let (partition, keys) = all.get(number).ok_or(ErasureError::BadCursor)?;
            let page = self.find(*partition, keys, at).await?;
            let has_data = self.has_data(*partition, &page.found).await?;
            Ok::<_, ErasureError>((number, has_data, page.next))
        });

        for (number, has_data, next) in try_join_all(pages).await? {
            if has_data {
                return Ok(Sighting::Data);
            }
            searches.on_page(number, next);
        }
        Ok(Sighting::NoneSoFar)
    }

    /// A page of the records in this region, including those that are hidden.
    pub(super) async fn find(
        &self,
        partition: u16,
        keys: &Keys,
        at: Option<Vec<u8>>,
    ) -> Result<RecordPage, ErasureError> {
        let find = EraseStep::FindRecords(keys.clone(), at.unwrap_or_default());
        let EraseData::Records(page) = self.ask(None, partition, find).await? else {
            return Err(ErasureError::WrongAnswer);
        };
        Ok(page)
    }

    /// The records of a deleted collection or an expired key are only hidden until they are collected, and a search still finds them.
    async fn has_data(&self, partition: u16, found: &[RecordKey]) -> Result<bool, ErasureError> {
        let is_never_hidden =
            |it: &RecordKey| it.element.is_remnant() || matches!(it.element, Element::TableItem(_));
        if found.iter().any(is_never_hidden) {
            return Ok(true);
        }

        let mut keys = Vec::from_iter(found.iter().map(|it| it.key.clone()));
        keys.dedup();

        for some in keys.chunks(CONCURRENT_KEYS) {
            let questions = Vec::from_iter(some.iter().map(|key| self.exists(partition, key)));
            if try_join_all(questions).await?.contains(&true) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether clients see a stored key. Only a listing tells that for every type and size, so this lists from the key's token on.
    async fn exists(&self, index: u16, key: &Bytes) -> Result<bool, ErasureError> {
        let token = Token::of(key).0.to_be_bytes();
        let mut query = KeyQuery {
            listed: Listed::Keys,
            prefix: key.clone(),
            from: Bytes::copy_from_slice(&token),
            limit: 1,
            bytes_max: usize::MAX,
            visits_max: FIRST_VISITS_MAX,
        };

        loop {
            let operation = Operation::ListKeys {
                index,
                query: query.clone(),
            };
            let outcome = self.call(None, operation).await;
            let Outcome::Read(Data::Keys(page), _) = outcome else {
                return Err(ErasureError::silence(None, outcome));
            };
            if page.items.iter().any(|(listed, _)| listed == key) {
                return Ok(true);
            }

            let Some(next) = page.next.filter(|it| it.starts_with(&token)) else {
                return Ok(false);
            };
            (query.from, query.visits_max) = (next, VISITS_MAX);
        }
    }

    pub(super) async fn ask(
        &self,
        region: Option<RegionId>,
        partition: u16,
        request: EraseStep,
    ) -> Result<EraseData, ErasureError> {
        let operation = Operation::Erase(partition, Box::new(request));
        let outcome = self.call(region, operation).await;
        if let Outcome::Read(Data::Erase(data), _) = outcome {
            return Ok(*data);
        }

        Err(ErasureError::silence(region, outcome))
    }

    pub(super) async fn call(&self, region: Option<RegionId>, operation: Operation) -> Outcome {
        let request = Request {
            region,
            wait: self.timeout,
            ..Request::new(self.keyspace.id, operation, Consistency::Regional)
        };
        self.cluster.call(request, self.timeout).await
    }

    pub(super) fn count(&self) -> u16 {
        let usual = self.cluster.current().topology.partitions;
        self.keyspace.partition_count(usual)
    }
}
