//! Evaluates the write of one item, on a copy.

use bytes::Bytes;
use sterna_core::StoreError;
use sterna_core::tables::{Action, ActionKind, ActionResult, Effect, Returns, Schema};

use crate::table::check_attributes;
use crate::{Error, Item, WriteExpressions};

use super::overlay::Overlay;

/// The result of an action, and its effect if it has one.
pub(super) fn evaluate(
    action: &Action,
    schema: &Schema,
    view: &mut Overlay<'_>,
) -> Result<(ActionResult, Option<Effect>), StoreError> {
    let key = action.key.record(&action.table);
    if view.lock_holder(&key)?.is_some() {
        return Ok((ActionResult::Conflict, None));
    }
    let is_blind = action.expressions.is_empty()
        && action.returns == Returns::Nothing
        && !matches!(action.kind, ActionKind::Update(_));
    let old = if is_blind { None } else { view.item(&key)? };
    Ok(match apply(action, schema, old.as_ref()) {
        Ok(Some(Applied { new, attributes })) => {
            let bytes = old.iter().chain(&new).map(Bytes::len).max().unwrap_or(0);
            let effect = (new.is_some() || action.kind == ActionKind::Delete)
                .then_some(Effect::Item(key, new));
            (ActionResult::Done { attributes, bytes }, effect)
        }
        Ok(None) => (
            ActionResult::ConditionFailed(old.filter(|_| action.returns_on_failure)),
            None,
        ),
        Err(error) => (ActionResult::Invalid(error.message), None),
    })
}

/// The item after an action, and what the client gets of it.
struct Applied {
    new: Option<Bytes>,
    attributes: Option<Bytes>,
}

/// Returns `None` if the condition does not hold.
fn apply(action: &Action, schema: &Schema, old: Option<&Bytes>) -> Result<Option<Applied>, Error> {
    let WriteExpressions { condition, update } =
        WriteExpressions::from_source(&action.expressions)?;
    let before = old.map(decode).transpose()?.unwrap_or_default();
    if condition.is_some_and(|condition| !condition.holds(&before)) {
        return Ok(None);
    }
    let mut after = Item::default();
    let new = match (&action.kind, &update) {
        (ActionKind::Put(item), _) => Some(item.clone()),
        (ActionKind::Update(key), None) => Some(old.unwrap_or(key).clone()),
        (ActionKind::Update(_), Some(update)) if old.is_none() && !update.creates_item() => None,
        (ActionKind::Update(key), Some(update)) => {
            after = if old.is_some() {
                update.apply(&before)?
            } else {
                update.apply(&decode(key)?)?
            };
            check_attributes(schema, &after, Some(&before))?;
            Some(after.encode())
        }
        (ActionKind::Delete | ActionKind::Check, _) => None,
    };
    let updated = |item| Some(update.as_ref()?.updated(item).encode()).filter(|it| !it.is_empty());
    let attributes = match action.returns {
        Returns::Nothing => None,
        Returns::AllOld => old.cloned(),
        Returns::AllNew => new.clone(),
        Returns::UpdatedOld => updated(&before),
        Returns::UpdatedNew => updated(&after),
    };
    Ok(Some(Applied { new, attributes }))
}

fn decode(item: &Bytes) -> Result<Item, Error> {
    Item::decode(item)
        .ok_or_else(|| Error::validation("The item was written by a later release of Sterna"))
}
