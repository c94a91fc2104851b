//! Compare-and-set of any element, in keyspaces without an evaluator.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::record::counter_value;
use crate::model::store::Store;
use crate::state::change::{Change, OpResult};
use crate::state::inspect::{Filter, read_page};
use crate::state::{Gaps, KeyTime};
use crate::{Collection, Denied, Element, Write};

use super::Elements;

/// A change that is denied if the data is not what its author has seen.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Edit {
    /// Adds, replaces or removes an element. The content of a counter is a decimal number.
    Element {
        /// The element.
        element: Element,
        /// The content that it must have: none, one, or all siblings with the latest first.
        old: Vec<Bytes>,
        /// Its new content. `None` removes it.
        new: Option<Bytes>,
        /// Whether its present expiry takes the place of [`Write::expires`].
        keeps_expiry: bool,
    },
    /// Deletes the whole key, if it has this [hash](crate::state::Inspection::hash).
    DeleteKey(u128),
}

impl Edit {
    pub(crate) fn size(&self) -> usize {
        let Self::Element { old, new, .. } = self else {
            return 0;
        };
        old.iter().chain(new).map(Bytes::len).sum()
    }
}

impl Elements<'_> {
    pub(in crate::state) fn edit(
        &mut self,
        write: &Write,
        edit: &Edit,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult {
        let time = KeyTime::at(change.expired_until, self.data.state());
        let Edit::Element {
            element,
            old,
            new,
            keeps_expiry,
        } = edit
        else {
            let hash = read_page(self.partition, change.key, 0, time, store)?.hash;
            if hash.map(Edit::DeleteKey).as_ref() != Some(edit) {
                return Ok(Err(Denied::Condition(None)));
            }
            self.reset(Element::Counter, change, store)?;
            self.clear(Collection::Set, change, store)?;
            self.clear(Collection::Map, change, store)?;
            return self.write_value(write, None, None, change, store);
        };
        let mut filter = Filter::open(self.partition, change.key, time, &Gaps::default(), store)?;
        let record = self.data.load(&change.element(element.clone()), store)?;
        let found = record.and_then(|record| filter.visible(element, record));
        let found = found.unwrap_or_default();
        let versions = || found.visible_versions(element);
        let sum = (!found.sums.is_empty()).then(|| counter_value(&found.sums).to_string().into());
        if !versions().flat_map(|it| &it.value).chain(&sum).eq(old) {
            return Ok(Err(Denied::Condition(None)));
        }
        if *keeps_expiry {
            // A value lives as long as its last sibling.
            let expiries = versions().map(|version| version.expires);
            change.expires = expiries.max_by_key(|at| (at.is_none(), *at)).flatten();
        }
        if *element == Element::Value {
            return self.write_value(write, new.as_ref(), None, change, store);
        }
        if !matches!(element, Element::Counter | Element::FieldCounter(_)) {
            self.write_element(element.clone(), new.clone(), change, store)?;
            return Ok(Ok(()));
        }
        let Some(new) = new else {
            return self.reset(element.clone(), change, store).map(Ok);
        };
        let Ok(sum) = String::from_utf8_lossy(new).parse() else {
            return Ok(Err(Denied::CounterRange));
        };
        self.reset(element.clone(), change, store)?;
        Ok(self.add(element.clone(), sum, change, store)?.map(drop))
    }
}
