//! Remembers the outcomes of writes for their retries, and who has used a token.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::evaluation::EvalRound;
use sterna_core::state::tables::RESPONSE_MICROS;
use sterna_core::tables::{
    Action, ActionResult, Definition, Effect, Idempotency, TableOutcome, TokenClaim,
};
use sterna_core::{PartitionId, StoreError, Wall};
use xxhash_rust::xxh3::xxh3_128;

use crate::Table;

use super::overlay::{Overlay, encode};

/// A returned item above this size may be kept only while there is room.
const SMALL_ITEM_BYTES_MAX: usize = 16 << 10;
/// With this many attempts, a claim stays until it expires.
const ATTEMPTS_MAX: usize = 32;

/// The request that has a token. The token is free again if none of its attempts has written anything.
#[derive(Default, Serialize, Deserialize)]
struct Claims {
    request: u64,
    attempts: Vec<u128>,
    /// Until when this is stored.
    until: Option<Wall>,
}

/// The outcome of an earlier attempt.
pub(super) fn remembered(
    idempotency: Idempotency,
    view: &Overlay<'_>,
) -> Result<Option<TableOutcome>, StoreError> {
    let (token, hash) = idempotency.token.unzip();
    for id in [idempotency.request].into_iter().chain(token) {
        if let Some((known, outcome)) = view.response::<(u64, _)>(id)? {
            let is_same = known == hash.unwrap_or(0);
            return Ok(Some(if is_same {
                outcome
            } else {
                TableOutcome::TokenReused
            }));
        }
    }
    Ok(None)
}

/// The effect that keeps an outcome for other attempts, if they need it.
pub(super) fn remember(idempotency: Idempotency, outcome: &TableOutcome) -> Option<Effect> {
    let id = if matches!(outcome, TableOutcome::Written(results) | TableOutcome::Committed(_, results) if results.iter().all(ActionResult::is_done))
        || matches!(outcome, TableOutcome::Abridged(..))
    {
        idempotency.key()
    } else if idempotency.is_retry
        && matches!(
            outcome,
            TableOutcome::Written(_) | TableOutcome::TooLarge(_)
        )
    {
        idempotency.request
    } else {
        return None;
    };
    let hash = idempotency.token.map_or(0, |(_, hash)| hash);
    Some(Effect::Remember(
        id,
        idempotency.place,
        encode(&(hash, outcome)),
    ))
}

/// Keeps a large item apart from the outcome of its write, so that it can be forgotten earlier. Returns the effect that stores it.
pub(super) fn abridge(
    idempotency: Idempotency,
    outcome: &mut TableOutcome,
    definition: &Definition,
) -> Option<Effect> {
    let TableOutcome::Written(results) = outcome else {
        return None;
    };
    let [result] = results.as_mut_slice() else {
        return None;
    };
    if !result.is_done()
        || result.size() <= SMALL_ITEM_BYTES_MAX
        || !Table::of(definition.clone()).is_ok_and(|it| it.description.has_bounded_replies())
    {
        return None;
    }

    let item = std::mem::take(result.item_mut()?);
    let hash = xxh3_128(&item);
    *outcome = TableOutcome::Abridged(result.clone(), hash);
    Some(Effect::RememberLarge(
        idempotency.key() ^ hash,
        idempotency.place,
        encode(&item),
    ))
}

/// The reverse of [`abridge`], if the item is still kept, or the table has it unchanged.
pub(super) fn unabridge(
    idempotency: Idempotency,
    outcome: TableOutcome,
    actions: &[Action],
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let TableOutcome::Abridged(mut result, hash) = outcome else {
        return Ok(outcome);
    };

    let mut item: Option<Bytes> = view.response(idempotency.key() ^ hash)?;
    if let (None, [action]) = (&item, actions) {
        let present = view.item(&action.key.record(&action.table))?;
        item = present.filter(|it| xxh3_128(it) == hash);
    }

    let Some((item, place)) = item.zip(result.item_mut()) else {
        return Ok(TableOutcome::Abridged(result, hash));
    };
    *place = item;
    Ok(TableOutcome::Written(vec![result]))
}

pub(super) fn claim(
    claim: TokenClaim,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let mut claims = Claims::load(claim, view)?;
    if claims.request != claim.request && !claims.attempts.is_empty() {
        return Ok(TableOutcome::TokenReused);
    }

    if claims.attempts.len() < ATTEMPTS_MAX {
        claims.request = claim.request;
        claims.attempts.push(claim.attempt);
        claims.save(claim, round, view);
    }
    Ok(TableOutcome::Done)
}

pub(super) fn release(
    claim: TokenClaim,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let mut claims = Claims::load(claim, view)?;
    if claims.attempts.contains(&claim.attempt) && claims.attempts.len() < ATTEMPTS_MAX {
        claims.attempts.retain(|it| *it != claim.attempt);
        claims.save(claim, round, view);
    }
    Ok(TableOutcome::Done)
}

impl Claims {
    /// The token itself is the key of the outcome.
    fn key(claim: TokenClaim) -> u128 {
        !claim.token
    }

    fn load(claim: TokenClaim, view: &Overlay<'_>) -> Result<Self, StoreError> {
        Ok(view.response(Self::key(claim))?.unwrap_or_default())
    }

    fn save(mut self, claim: TokenClaim, round: &EvalRound, view: &mut Overlay<'_>) {
        // Responses expire by timestamps, which may be ahead of the clock.
        let now = round.time.now.max(round.time.closed);
        let until = Wall(now.0.saturating_add(RESPONSE_MICROS));
        let replaces = self.until.replace(until);

        view.commit(vec![Effect::Renew {
            id: Self::key(claim),
            place: claim.partition(PartitionId::COUNT_MAX),
            value: encode(&self),
            until,
            replaces,
        }]);
    }
}
