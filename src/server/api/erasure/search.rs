//! Asks the partitions of a keyspace what they have under the names of an erasure.

use bytes::Bytes;
use futures_util::future::try_join_all;
use sterna_core::state::erase::{EraseData, EraseStep, Keys, RecordPage};
use sterna_core::{
    Consistency, Data, Element, KeyQuery, Listed, Operation, Outcome, RecordKey, RegionId, Request,
    Token,
};

use crate::api::{Api, Error, ErrorKind, NodeHandle, RequestContext, region_name};

use super::cursor::Searches;

/// Each search asks about so many keys at a time whether they exist.
const CONCURRENT_KEYS: usize = 16;
/// The first request about a key reads so many records. Most keys have few, and what it reads beyond them is wasted.
const FIRST_VISITS_MAX: usize = 8;
/// Each further request about a large key reads so many.
const VISITS_MAX: usize = 16_384;

/// The partitions of the request's keyspace.
pub(super) struct Partitions<'a, N> {
    pub(super) api: &'a Api<N>,
    pub(super) request: &'a RequestContext<'a>,
}

/// Whether some searches have found data.
pub(super) enum Sighting {
    Data,
    NoneSoFar,
    None,
}

impl<N: NodeHandle> Partitions<'_, N> {
    /// Takes a page of a few searches, and changes nothing. Data is what a client can read, which includes kept conflicts.
    pub(super) async fn look(
        &self,
        all: &[(u16, Keys)],
        searches: &mut Searches<Vec<u8>>,
    ) -> Result<Sighting, Error> {
        let pages = searches.next_pages(all.len());
        if pages.is_empty() {
            return Ok(Sighting::None);
        }

        let pages = pages.into_iter().map(|(number, at)| async move {
            let (partition, keys) = all.get(number).ok_or_else(Error::bad_cursor)?;
            let page = self.find(*partition, keys, at).await?;
            let has_data = self.has_data(*partition, &page.found).await?;
            Ok::<_, Error>((number, has_data, page.next))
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
    ) -> Result<RecordPage, Error> {
        let find = EraseStep::FindRecords(keys.clone(), at.unwrap_or_default());
        let EraseData::Records(page) = self.ask(None, partition, find).await? else {
            return Err(Error::wrong_answer());
        };
        Ok(page)
    }

    /// The records of a deleted collection or an expired key are only hidden until they are collected, and a search still finds them.
    async fn has_data(&self, partition: u16, found: &[RecordKey]) -> Result<bool, Error> {
        let is_never_hidden =
            |it: &RecordKey| matches!(it.element, Element::Conflict(_) | Element::TableItem(_));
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
    async fn exists(&self, index: u16, key: &Bytes) -> Result<bool, Error> {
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
                return Err(self.failure(&outcome, None, "does not answer"));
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
    ) -> Result<EraseData, Error> {
        let operation = Operation::Erase(partition, Box::new(request));
        let outcome = self.call(region, operation).await;
        if let Outcome::Read(Data::Erase(data), _) = outcome {
            return Ok(*data);
        }

        Err(self.failure(&outcome, region, "does not answer"))
    }

    pub(super) async fn call(&self, region: Option<RegionId>, operation: Operation) -> Outcome {
        let request = Request {
            region,
            wait: self.request.timeout,
            ..Request::new(self.request.keyspace.id, operation, Consistency::Regional)
        };
        self.api.node.call(request, self.request.timeout).await
    }

    pub(super) fn failure(&self, outcome: &Outcome, region: Option<RegionId>, why: &str) -> Error {
        if matches!(outcome, Outcome::Refused(_)) {
            return self.api.error(outcome, self.request);
        }

        let region = region_name(&self.api.topology, region.unwrap_or(self.api.own_region));
        let message = format!(
            "the erasure is not complete: region {region} {why}. It needs all regions of the keyspace: see `sterna status`, and then try again"
        );
        Error::new(ErrorKind::Unavailable, message)
    }
}
