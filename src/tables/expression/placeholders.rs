//! The `#names` and `:values` that the expressions of a request share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::lexer::is_placeholder;
use crate::error::Error;
use crate::parameters::{Object, get, object, string};
use crate::value::{Value, check_name};

pub(super) const NAMES: &str = "ExpressionAttributeNames";
pub(super) const VALUES: &str = "ExpressionAttributeValues";

const PLACEHOLDER_BYTES_MAX: usize = 255;
/// The limit of all names and values together.
const TOTAL_BYTES_MAX: usize = 2 << 20;

#[derive(Default)]
pub(super) struct Placeholders<'a> {
    names: BTreeMap<&'a str, Arc<str>>,
    values: BTreeMap<&'a str, Arc<Value>>,
    unused: BTreeSet<&'a str>,
}

impl<'a> Placeholders<'a> {
    pub(super) fn new(request: &'a Object) -> Result<Self, Error> {
        let mut placeholders = Self::default();
        let mut size = 0;
        for (parameter, sigil) in [(NAMES, '#'), (VALUES, ':')] {
            let Some(entries) = get(request, parameter).map(object).transpose()? else {
                continue;
            };
            if entries.is_empty() {
                return Err(Error::validation(format!("{parameter} must not be empty")));
            }
            for (key, json) in entries {
                if !is_placeholder(key, sigil) || key.len() > PLACEHOLDER_BYTES_MAX {
                    return Err(Error::validation(format!(
                        "{parameter} contains invalid key: Syntax error; key: {key:?}"
                    )));
                }
                if parameter == NAMES {
                    let name = string(json)?;
                    check_name(name)?;
                    size += key.len() + name.len();
                    placeholders.names.insert(key, name.into());
                } else {
                    let value = Value::from_json(json)?;
                    size += key.len() + value.size();
                    placeholders.values.insert(key, value.into());
                }
                if size > TOTAL_BYTES_MAX {
                    return Err(Error::validation(format!(
                        "{NAMES} and {VALUES} have exceeded the maximum allowed size"
                    )));
                }
                placeholders.unused.insert(key);
            }
        }
        Ok(placeholders)
    }

    pub(super) fn name(&mut self, key: &str) -> Result<Arc<str>, Error> {
        self.unused.remove(key);
        let Some(name) = self.names.get(key) else {
            return Err(Error::validation(format!(
                "An expression attribute name used in the document path is not defined; attribute name: {key}"
            )));
        };
        Ok(Arc::clone(name))
    }

    pub(super) fn value(&mut self, key: &str) -> Result<Arc<Value>, Error> {
        self.unused.remove(key);
        let Some(value) = self.values.get(key) else {
            return Err(Error::validation(format!(
                "An expression attribute value used in expression is not defined; attribute value: {key}"
            )));
        };
        Ok(Arc::clone(value))
    }

    pub(super) fn check_all_used(&self) -> Result<(), Error> {
        let Some(key) = self.unused.first() else {
            return Ok(());
        };
        let parameter = if key.starts_with('#') { NAMES } else { VALUES };
        Err(Error::validation(format!(
            "Value provided in {parameter} unused in expressions: keys: {{{key}}}"
        )))
    }
}
