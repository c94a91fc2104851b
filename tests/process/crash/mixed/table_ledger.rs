//! A [ledger](super::ledger) in the items of a table.
//!
//! All ledgers also write the items `left` and `right`, of which the same transaction must win both (T3).

use std::io;

use serde_json::{Value, json};

use super::ledger::{Outcome, SLOTS, Snapshot, deleted_slot, expected_slots};
use crate::harness::{HttpClient, NIL, call_head};

pub(super) const TABLE: &str = "ledgers";

pub(super) fn write(address: &str, name: &str, number: u64, padding: &str) -> io::Result<Outcome> {
    // An earlier attempt may still take effect.
    let mut position = put(name, &number.to_string());
    if number == 1 {
        position["Put"]["ConditionExpression"] = "attribute_not_exists(v)".into();
    } else {
        position["Put"]["ConditionExpression"] = "v = :previous".into();
        position["Put"]["ExpressionAttributeValues"] =
            json!({":previous": {"S": (number - 1).to_string()}});
    }
    position["Put"]["Item"]["padding"] = json!({"S": padding});

    let actions = [
        position,
        put(&format!("{name}:{}", number % SLOTS), &number.to_string()),
        json!({"Delete": key(&format!("{name}:{}", deleted_slot(number)))}),
        put("left", &format!("{name} {number}")),
        put("right", &format!("{name} {number}")),
    ];
    match transact(address, "TransactWriteItems", &actions)? {
        (200, _) => Ok(Outcome::Acknowledged),
        (500, error) => Err(io::Error::other(error.to_string())),
        (_, error) => Ok(Outcome::Failed(error.to_string())),
    }
}

pub(super) fn read(address: &str, name: &str) -> io::Result<Snapshot> {
    let mut ids = Vec::from([name, "left", "right"].map(str::to_owned));
    ids.extend((0..SLOTS).map(|slot| format!("{name}:{slot}")));
    let actions = Vec::from_iter(ids.iter().map(|id| json!({"Get": key(id)})));
    let (_status, reply) = transact(address, "TransactGetItems", &actions)?;
    let Some(items) = reply["Responses"].as_array() else {
        return Err(io::Error::other(reply.to_string()));
    };

    let mut values = items
        .iter()
        .map(|it| it["Item"]["v"]["S"].as_str().unwrap_or(NIL).to_owned());
    let position = values.next().unwrap().parse().unwrap_or(0);
    let left = values.next().unwrap();

    let mut expected = vec![left];
    expected.extend(expected_slots(position));
    Ok(Snapshot {
        position,
        contents: values.collect(),
        expected,
    })
}

/// Returns the status and the body of the response.
fn transact(address: &str, operation: &str, actions: &[Value]) -> io::Result<(u16, Value)> {
    let body = json!({"TransactItems": actions}).to_string();
    let response =
        HttpClient::connect(address)?.try_send(&call_head("tables", operation), &body)?;
    Ok((response.status, serde_json::from_str(&response.body)?))
}

fn put(id: &str, value: &str) -> Value {
    json!({"Put": {"TableName": TABLE, "Item": {"id": {"S": id}, "v": {"S": value}}}})
}

fn key(id: &str) -> Value {
    json!({"TableName": TABLE, "Key": {"id": {"S": id}}})
}
