//! Reads the JSON of a request. Null counts as absent, and a wrong JSON type is a `SerializationException`.

use crate::error::{Error, ErrorKind};

/// Any JSON value.
pub type Json = serde_json::Value;
/// A JSON object.
pub type Object = serde_json::Map<String, Json>;

/// Returns a member unless it is missing or null.
pub fn get<'a>(object: &'a Object, name: &str) -> Option<&'a Json> {
    object.get(name).filter(|json| !json.is_null())
}

/// Requires a string.
pub fn string(json: &Json) -> Result<&str, Error> {
    json.as_str().ok_or_else(|| unexpected(json, "a string"))
}

/// Requires a boolean.
pub fn boolean(json: &Json) -> Result<bool, Error> {
    json.as_bool().ok_or_else(|| unexpected(json, "a boolean"))
}

/// Requires an array.
pub fn array(json: &Json) -> Result<&[Json], Error> {
    Ok(json
        .as_array()
        .ok_or_else(|| unexpected(json, "an array"))?)
}

/// Requires an object.
pub fn object(json: &Json) -> Result<&Object, Error> {
    json.as_object()
        .ok_or_else(|| unexpected(json, "an object"))
}

fn unexpected(json: &Json, expected: &str) -> Error {
    let found = match json {
        Json::Null => return Error::invalid_parameter(&format!("Expected {expected}, found null")),
        Json::Bool(_) => "a boolean",
        Json::Number(_) => "a number",
        Json::String(_) => "a string",
        Json::Array(_) => "an array",
        Json::Object(_) => "an object",
    };
    Error::new(
        ErrorKind::Serialization,
        format!("Expected {expected}, found {found}"),
    )
}
