//! Evaluates the write of one item, on a copy.

use bytes::Bytes;
use sterna_core::StoreError;
use sterna_core::tables::{
    Action, ActionKind, ActionResult, Definition, Effect, Extras, Returns, Schema, item_size,
    project,
};

use crate::table::check_attributes;
use crate::{Error, Item, Table, WriteExpressions};

use super::overlay::Overlay;

/// The result of an action, and its effect if it has one.
pub(super) fn evaluate(
    action: &Action,
    definition: &Definition,
    view: &mut Overlay<'_>,
) -> Result<(ActionResult, Option<Effect>), StoreError> {
    let key = action.key.record(&action.table);
    if view.lock_holder(&key)?.is_some() {
        return Ok((ActionResult::Conflict, None));
    }

    let is_metered = matches!(action.extras, Extras::Capacity | Extras::Both);
    let returns_on_failure = matches!(action.extras, Extras::ItemOnFailure | Extras::Both);
    let old = if is_blind(action) && !is_metered {
        None
    } else {
        view.item(&key)?
    };

    Ok(match apply(action, &definition.schema, old.as_ref()) {
        Ok(Some(Applied { new, attributes })) => {
            let sizes = old.iter().chain(&new).map(|it| item_size(it));
            let bytes = sizes.max().unwrap_or(0);
            let is_change = new.is_some() || action.kind == ActionKind::Delete;

            let result = if is_metered && is_change {
                let index_rows = index_rows(definition, [old.as_ref(), new.as_ref()]);
                ActionResult::Metered {
                    attributes,
                    bytes,
                    index_rows,
                }
            } else {
                ActionResult::Done { attributes, bytes }
            };
            (result, is_change.then_some(Effect::Item(key, new)))
        }
        Ok(None) => (
            ActionResult::ConditionFailed(old.filter(|_| returns_on_failure)),
            None,
        ),
        Err(error) => (ActionResult::Invalid(error.message), None),
    })
}

/// Whether an action does the same whatever is stored.
pub(super) fn is_blind(action: &Action) -> bool {
    action.expressions.is_empty()
        && action.returns == Returns::Nothing
        && !matches!(action.kind, ActionKind::Update(_))
}

/// The rows that DynamoDB would write for a change in each secondary index, with their sizes.
fn index_rows(definition: &Definition, items: [Option<&Bytes>; 2]) -> Vec<(String, usize)> {
    let mut rows = Vec::new();
    if definition.schema.indexes.is_empty() {
        return rows;
    }
    let Ok(Table { description, .. }) = Table::of(definition.clone()) else {
        return rows;
    };

    for index in &description.indexes {
        let key = index.key.index_key();
        let names = index.projected(&description.key);
        let [old, new] = items.map(|item| {
            let item = item?;
            let row = names
                .as_ref()
                .map_or_else(|| item.clone(), |it| project(item, it));
            Some((key.values(item)?, row))
        });

        let sizes = old
            .iter()
            .chain(&new)
            .map(|(_, row)| (index.name.clone(), item_size(row)));
        match (&old, &new) {
            _ if old == new => {}
            (Some((old_key, _)), Some((new_key, _))) if old_key == new_key => {
                rows.extend(sizes.max());
            }
            _ => rows.extend(sizes),
        }
    }
    rows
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
