//! The rules for names and descriptions of tables, whether they come from a client or from a backup.

use crate::{Description, Error, Index, IndexKeySchema, KeySchema};

use super::input::{check_length, first_duplicate, violation};

pub(super) const TAGS_MAX: usize = 50;
pub(super) const GLOBAL_INDEXES_MAX: usize = 20;
const LOCAL_INDEXES_MAX: usize = 5;
/// The most attributes in the partition key of a global index, and in its sort key.
const KEY_ATTRIBUTES_MAX: usize = 4;
const TAG_KEY_CHARS_MAX: usize = 128;
const TAG_VALUE_CHARS_MAX: usize = 256;
/// The longest name in a description.
const NAME_BYTES_MAX: usize = 255;
/// The most `NonKeyAttributes` in all indexes together.
const PROJECTED_MAX: usize = 100;
/// Each partition stores the description of each table, and nodes cache them.
const DESCRIPTION_BYTES_MAX: usize = 64 << 10;

/// Checks the length and the characters of a table's name.
pub fn check_table_name(name: &str) -> Result<(), Error> {
    check_name("TableName", name)
}

impl Description {
    /// Checks that a table can have this description.
    pub fn check(&self) -> Result<(), Error> {
        let locals = self.indexes.iter().filter(|it| it.is_local).count();
        check_length(Index::LOCAL_LIST, locals, 0..=LOCAL_INDEXES_MAX)?;
        check_length(
            Index::GLOBAL_LIST,
            self.indexes.len() - locals,
            0..=GLOBAL_INDEXES_MAX,
        )?;
        check_key(&self.key.clone().into())?;
        for index in &self.indexes {
            check_index(index, &self.key)?;
        }
        check_unique("index name", self.indexes.iter().map(|it| &it.name))?;
        for one in self.key_attributes() {
            if self
                .key_attributes()
                .any(|other| other.name == one.name && other != one)
            {
                let cause = format!(
                    "Attribute {} cannot be redefined with another type",
                    one.name
                );
                return Err(Error::invalid_parameter(&cause));
            }
        }
        let projected = self.indexes.iter().flat_map(|it| &it.projection).flatten();
        check_length(
            "NonKeyAttributes",
            projected.clone().count(),
            0..=PROJECTED_MAX,
        )?;
        for name in projected.chain(&self.time_to_live) {
            check_attribute_name(name)?;
        }
        check_length("Tags", self.tags.len(), 0..=TAGS_MAX)?;
        for (key, value) in &self.tags {
            check_tag(key, value)?;
        }
        if self.stream.is_some() {
            self.stream_mib()?;
        }
        if sterna_wire::json_tree::encode(self).len() > DESCRIPTION_BYTES_MAX {
            return Err(Error::validation(format!(
                "The keys, indexes, tags and settings of a table cannot exceed {DESCRIPTION_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }
}

pub(super) fn check_attribute_name(name: &str) -> Result<(), Error> {
    check_length("AttributeName", name.len(), 1..=NAME_BYTES_MAX)
}

pub(super) fn check_unique<'a>(
    what: &str,
    names: impl Iterator<Item = &'a String>,
) -> Result<(), Error> {
    match first_duplicate(names) {
        Some(name) => Err(Error::invalid_parameter(&format!(
            "Duplicate {what}: {name}"
        ))),
        None => Ok(()),
    }
}

fn check_name(parameter: &str, name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if (3..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let rule =
        format!("have length 3 to {NAME_BYTES_MAX} and match [a-zA-Z0-9_.-]+, unlike '{name}'");
    Err(violation(parameter, &rule))
}

fn check_key(key: &IndexKeySchema) -> Result<(), Error> {
    if key.partition.is_empty() {
        return Err(Error::invalid_parameter("The KeySchema has no HASH key"));
    }
    for (role, part) in [("HASH", &key.partition), ("RANGE", &key.sort)] {
        if part.len() > KEY_ATTRIBUTES_MAX {
            return Err(Error::invalid_parameter(&format!(
                "The KeySchema exceeds the maximum allowed number of {role} key attributes, which is {KEY_ATTRIBUTES_MAX}"
            )));
        }
    }

    if let Some(name) = first_duplicate(key.attributes().map(|it| &it.name)) {
        return Err(Error::invalid_parameter(&format!(
            "Two key attributes in a KeySchema have the same name: {name}"
        )));
    }
    key.attributes()
        .try_for_each(|it| check_attribute_name(&it.name))
}

fn check_index(index: &Index, primary: &KeySchema) -> Result<(), Error> {
    let Index { name, key, .. } = index;
    check_name("IndexName", name)?;
    check_key(key)?;
    check_unique(
        "element in NonKeyAttributes",
        index.projection.iter().flatten(),
    )?;
    if !index.is_local {
        return Ok(());
    }

    if key.is_multi_attribute() {
        return Err(Error::invalid_parameter(&format!(
            "The KeySchema of local index {name} has a multi-attribute key, which only global secondary indexes can have"
        )));
    }
    if !key.partition.contains(&primary.partition) || key.sort.is_empty() || primary.sort.is_none()
    {
        return Err(Error::invalid_parameter(&format!(
            "Local index {name} and its table must have the same hash key, and each a range key"
        )));
    }
    Ok(())
}

fn check_tag(key: &str, value: &str) -> Result<(), Error> {
    check_length("Tags.Key", key.chars().count(), 1..=TAG_KEY_CHARS_MAX)?;
    check_length("Tags.Value", value.chars().count(), 0..=TAG_VALUE_CHARS_MAX)?;
    let is_allowed =
        |it: char| it.is_alphanumeric() || it.is_whitespace() || "+-=._:/@".contains(it);
    if !key.chars().chain(value.chars()).all(is_allowed) {
        return Err(violation(
            "Tags",
            &"have only letters, digits, spaces and +-=._:/@",
        ));
    }
    Ok(())
}
