//! Values in DynamoDB's JSON, such as `{"N": "1"}`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Serialize, Serializer};

use super::{Item, ScalarType, Value, check_depth};
use crate::error::{Error, ErrorKind};
use crate::parameters::{Json, array, boolean, object, string};

impl Item {
    /// Parses an object of attributes. Call [`Self::check`] before storing the result.
    pub fn from_json(json: &Json) -> Result<Self, Error> {
        attributes(json, 1)
    }
}

impl Value {
    /// Parses a value with its type.
    pub fn from_json(json: &Json) -> Result<Self, Error> {
        value(json, 1)
    }
}

fn attributes(json: &Json, depth: usize) -> Result<Item, Error> {
    let members = object(json)?;
    let mut attributes = Vec::with_capacity(members.len());
    for (name, json) in members {
        attributes.push((name.clone(), value(json, depth)?));
    }
    Ok(attributes.into())
}

fn value(json: &Json, depth: usize) -> Result<Value, Error> {
    check_depth(depth)?;
    let invalid = |cause| {
        Error::validation(format!(
            "Supplied AttributeValue {cause}, must contain exactly one of the supported datatypes"
        ))
    };
    let mut found = None;
    for (name, json) in object(json)?.iter().filter(|(_, json)| !json.is_null()) {
        let value = match name.as_str() {
            "S" => scalar(ScalarType::String, json)?,
            "N" => scalar(ScalarType::Number, json)?,
            "B" => scalar(ScalarType::Binary, json)?,
            "SS" => set(ScalarType::String, json)?,
            "NS" => set(ScalarType::Number, json)?,
            "BS" => set(ScalarType::Binary, json)?,
            "BOOL" => Value::Bool(boolean(json)?),
            "NULL" if boolean(json)? => Value::Null,
            "NULL" => {
                return Err(Error::invalid_parameter(
                    "Null attribute value types must have the value of true",
                ));
            }
            "L" => {
                let list = array(json)?.iter().map(|json| value(json, depth + 1));
                Value::List(list.collect::<Result<_, _>>()?)
            }
            "M" => Value::Map(attributes(json, depth + 1)?),
            _ => continue,
        };
        if found.replace(value).is_some() {
            return Err(invalid("has more than one datatypes set"));
        }
    }
    found.ok_or_else(|| invalid("is empty"))
}

fn scalar(scalar_type: ScalarType, json: &Json) -> Result<Value, Error> {
    let text = string(json)?;
    match scalar_type {
        ScalarType::String => Ok(Value::String(text.to_owned())),
        ScalarType::Number => text.parse().map(Value::Number),
        ScalarType::Binary => STANDARD.decode(text).map(Value::Binary).map_err(|error| {
            Error::new(ErrorKind::Serialization, format!("Invalid Base64: {error}"))
        }),
    }
}

fn set(scalar_type: ScalarType, json: &Json) -> Result<Value, Error> {
    let mut members = Vec::new();
    for json in array(json)? {
        members.push(scalar(scalar_type, json)?);
    }
    members.sort();
    if members.is_empty() {
        return Err(Error::invalid_parameter("A set may not be empty"));
    }
    if !members.is_sorted_by(|a, b| a < b) {
        return Err(Error::invalid_parameter(
            "Input collection contains duplicates",
        ));
    }
    Ok(Value::Set(scalar_type, members))
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(self.type_name(), Payload(self))])
    }
}

/// A value without its type.
struct Payload<'a>(&'a Value);

impl Serialize for Payload<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::String(text) => serializer.serialize_str(text),
            Value::Number(number) => serializer.collect_str(number),
            Value::Binary(bytes) => serializer.serialize_str(&STANDARD.encode(bytes)),
            Value::Bool(flag) => serializer.serialize_bool(*flag),
            Value::Null => serializer.serialize_bool(true),
            Value::List(list) => list.serialize(serializer),
            Value::Map(map) => map.serialize(serializer),
            Value::Set(_, members) => serializer.collect_seq(members.iter().map(Payload)),
        }
    }
}
