//! The stored format of items and keys. The core reads it too, to derive the rows of indexes.
//!
//! A *field* is a length in LEB128, followed by that many bytes. An item has two fields for each attribute, its name and its value,
//! in the byte order of names. A value is a type byte and a payload:
//!
//! | type | payload |
//! |---|---|
//! | `S`, `B` | the bytes |
//! | `N` | see [`Number::encode`] |
//! | `T` (true), `F` (false), `0` (null) | none |
//! | `L` (list), `E` (set) | a field for each value |
//! | `M` | an item |

use bytes::Bytes;

use super::{DEPTH_MAX, Item, Number, Value};

impl Item {
    /// Returns the stored form.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.size() + 8 * self.len());
        put_item(self, &mut out);
        out.into()
    }

    /// Reads the stored form, unless it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        item(bytes, 1)
    }
}

impl Value {
    /// Returns the stored form. For scalars of the same type, it sorts like the values.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.size() + 8);
        put_value(self, &mut out);
        out
    }

    /// Reads the stored form, unless it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        value(bytes, 1)
    }
}

fn put_item(item: &Item, out: &mut Vec<u8>) {
    for (name, value) in item.iter() {
        put_field(out, &|out| out.extend_from_slice(name.as_bytes()));
        put_field(out, &|out| put_value(value, out));
    }
}

fn put_value(value: &Value, out: &mut Vec<u8>) {
    out.push(match value {
        Value::String(_) => b'S',
        Value::Number(_) => b'N',
        Value::Binary(_) => b'B',
        Value::Bool(true) => b'T',
        Value::Bool(false) => b'F',
        Value::Null => b'0',
        Value::List(_) => b'L',
        Value::Map(_) => b'M',
        Value::Set(..) => b'E',
    });
    match value {
        Value::String(text) => out.extend_from_slice(text.as_bytes()),
        Value::Number(number) => number.encode(out),
        Value::Binary(bytes) => out.extend_from_slice(bytes),
        Value::Bool(_) | Value::Null => {}
        Value::Map(map) => put_item(map, out),
        Value::List(values) | Value::Set(_, values) => {
            for value in values {
                put_field(out, &|out| put_value(value, out));
            }
        }
    }
}

/// Writes the content first, and then inserts its length in front of it.
fn put_field(out: &mut Vec<u8>, put_content: &dyn Fn(&mut Vec<u8>)) {
    let start = out.len();
    put_content(out);
    let mut length = out.len() - start;
    for position in start.. {
        let [low, ..] = length.to_le_bytes();
        length >>= 7;
        if length == 0 {
            return out.insert(position, low);
        }
        out.insert(position, low | 0x80);
    }
}

fn item(mut bytes: &[u8], depth: usize) -> Option<Item> {
    let mut attributes = Vec::new();
    while !bytes.is_empty() {
        let name = str::from_utf8(field(&mut bytes)?).ok()?;
        attributes.push((name.to_owned(), value(field(&mut bytes)?, depth)?));
    }
    attributes
        .is_sorted_by(|a, b| a.0 < b.0)
        .then_some(Item(attributes))
}

fn value(bytes: &[u8], depth: usize) -> Option<Value> {
    Some(match bytes.split_first()? {
        _ if depth > DEPTH_MAX => return None,
        (b'T', []) => Value::Bool(true),
        (b'F', []) => Value::Bool(false),
        (b'0', []) => Value::Null,
        (b'M', payload) => Value::Map(item(payload, depth + 1)?),
        (b'L', payload) => Value::List(values(payload, &|bytes| value(bytes, depth + 1))?),
        (b'E', payload) => {
            let members = values(payload, &scalar)?;
            if !members.is_sorted_by(|a, b| a < b && a.type_name() == b.type_name()) {
                return None;
            }
            Value::Set(members.first()?.scalar_type()?, members)
        }
        _ => scalar(bytes)?,
    })
}

fn scalar(bytes: &[u8]) -> Option<Value> {
    match bytes.split_first()? {
        (b'S', payload) => Some(Value::String(str::from_utf8(payload).ok()?.to_owned())),
        (b'N', payload) => Number::decode(payload).map(Value::Number),
        (b'B', payload) => Some(Value::Binary(payload.to_vec())),
        _ => None,
    }
}

fn values(mut bytes: &[u8], decode: &dyn Fn(&[u8]) -> Option<Value>) -> Option<Vec<Value>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        values.push(decode(field(&mut bytes)?)?);
    }
    Some(values)
}

fn field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut length = 0;
    for shift in [0, 7, 14, 21] {
        let byte = *bytes.split_off_first()?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return bytes.split_off(..length);
        }
    }
    None
}
