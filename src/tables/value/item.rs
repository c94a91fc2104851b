//! Items: attributes in the order of their names.

use super::Value;
use crate::error::Error;

/// The limit of [`Item::size`].
pub const ITEM_BYTES_MAX: usize = 400 << 10;
const NAME_BYTES_MAX: usize = 65_535;

/// An item, a key, or the content of a map.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item(pub(super) Vec<(String, Value)>);

impl Item {
    /// Returns an attribute.
    pub fn get(&self, name: &str) -> Option<&Value> {
        Some(&self.0.get(self.position(name).ok()?)?.1)
    }

    /// Adds or replaces an attribute, in linear time. To add many, collect them.
    pub fn insert(&mut self, name: String, value: Value) {
        self.remove(&name);
        let (Ok(index) | Err(index)) = self.position(&name);
        self.0.insert(index, (name, value));
    }

    /// Removes an attribute, and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<Value> {
        Some(self.0.remove(self.position(name).ok()?).1)
    }

    /// Keeps only the attributes whose names pass a test.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|(name, _)| keep(name));
    }

    /// Returns the attributes in the byte order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// Returns the number of attributes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no attributes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the bytes that count towards limits and capacity.
    pub fn size(&self) -> usize {
        self.iter()
            .map(|(name, value)| name.len() + value.size())
            .sum()
    }

    /// Checks the limits of a stored item: names, nesting and size.
    pub fn check(&self) -> Result<(), Error> {
        for (name, value) in self.iter() {
            check_name(name)?;
            value.check_nesting(1)?;
        }
        if self.size() > ITEM_BYTES_MAX {
            return Err(Error::validation(
                "Item size has exceeded the maximum allowed size",
            ));
        }
        Ok(())
    }

    fn position(&self, name: &str) -> Result<usize, usize> {
        self.0
            .binary_search_by(|(other, _)| other.as_str().cmp(name))
    }
}

/// Of attributes with the same name, the first one counts.
impl From<Vec<(String, Value)>> for Item {
    fn from(mut attributes: Vec<(String, Value)>) -> Self {
        attributes.sort_by(|a, b| a.0.cmp(&b.0));
        attributes.dedup_by(|a, b| a.0 == b.0);
        Self(attributes)
    }
}

impl FromIterator<(String, Value)> for Item {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(attributes: I) -> Self {
        Vec::from_iter(attributes).into()
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    match name.len() {
        0 => Err(Error::invalid_parameter("Empty attribute name")),
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(Error::invalid_parameter(
            "Attribute name is too large, must be less than 65536 bytes",
        )),
    }
}
