//! Tests of expressions and the old parameters, from the JSON of a request to the result.

use std::ops::Bound::{Excluded, Included, Unbounded};

use serde_json::json;
use sterna_core::tables::SortRange;

use super::{ReadExpressions, ReadKind, WriteExpressions, WriteKind, lexer, placeholders};
use crate::parameters::{Json, Object};
use crate::{Error, Item, Value};

fn item() -> Item {
    let json = json!({
        "n": {"N": "1"}, "s": {"S": "Sx"}, "e": {"NS": ["1"]},
        "l": {"L": [{"N": "1"}, {"N": "2"}, {"N": "3"}]}, "m": {"M": {"a": {"N": "2"}}},
    });
    Item::from_json(&json).unwrap()
}

/// Defines the values that an expression uses: `:1` is a number, `:e1` a set of it, and `:x` a string.
fn request(parameter: &str, text: &str) -> Object {
    let mut request = json!({parameter: text, "Expected": null});
    for token in lexer::tokens(text) {
        let Some(word) = token.strip_prefix(':') else {
            continue;
        };
        request[placeholders::VALUES][token] = match word.strip_prefix('e') {
            Some(member) => json!({"NS": [member]}),
            None if word.parse::<u8>().is_ok() => json!({"N": word}),
            None => json!({"S": word}),
        };
    }
    serde_json::from_value(request).unwrap()
}

fn write(request: &Object) -> Result<WriteExpressions, Error> {
    let result = WriteExpressions::parse(request, WriteKind::Update);
    let source = WriteExpressions::source(request, WriteKind::Update);
    assert_eq!(WriteExpressions::from_source(&source), result);
    result
}

fn holds(text: &str, item: &Item) -> Result<bool, Error> {
    Ok(write(&request("ConditionExpression", text))?
        .condition
        .unwrap()
        .holds(item))
}

fn update(text: &str, item: &Item) -> Result<Item, Error> {
    write(&request("UpdateExpression", text))?
        .update
        .unwrap()
        .apply(item)
}

fn range(request: &Object) -> Result<SortRange, Error> {
    let condition = ReadExpressions::parse(request, ReadKind::Query)?
        .key_condition
        .unwrap();
    let key = r#"{"partition": {"name": "n", "type": "N"}, "sort": {"name": "s", "type": "S"}}"#;
    Ok(condition.resolve(&serde_json::from_str(key).unwrap())?.1)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, words: &str) {
    let error = result.expect_err(words);
    assert!(error.message.contains(words), "{error} lacks {words:?}");
}

#[test]
fn conditions_are_evaluated() {
    for text in [
        "n = :1 or n = :2 AND n = :3",
        "q <> z",
        "((n) < m.a)",
        "l[1] between n and :2",
        "n IN (q, :x, :1)",
        "size (l)\n>= :3",
        "contains(e, n) AND contains(s, :x)",
        "begins_with(s, :S)",
        "attribute_type(e, :NS)",
        "attribute_not_exists(n.a)",
    ] {
        assert_eq!(holds(text, &item()), Ok(true), "{text}");
    }
    for text in [
        "q = z",
        "n > s",
        "size(n) = :1",
        "NOT n = :2 AND n = :2",
        "attribute_exists(l[3])",
    ] {
        assert_eq!(holds(text, &item()), Ok(false), "{text}");
    }
}

#[test]
fn bad_conditions_are_refused() {
    for (text, words) in [
        ("", "empty"),
        ("n != :1", "Syntax"),
        ("((n = :1))", "redundant"),
        ("Name = :1", "reserved"),
        ("#n = :1", "not defined"),
        ("n < :e1", "operand type"),
        ("n BETWEEN :2 AND :1", "upper bound"),
        ("contains(n, n)", "distinct"),
        ("attribute_exists(:1)", "path"),
        ("dog(n)", "function name"),
        (&"(".repeat(4096), "deeply"),
        (&"(".repeat(4097), "expression size"),
        (&"NOT(".repeat(1000), "operators"),
        (&"size(".repeat(800), "operators"),
        (&"a<b or ".repeat(500), "operators"),
        (&"a.".repeat(33), "nesting levels"),
        (
            &format!("n IN ({}a)", "a,".repeat(100)),
            "too many operands",
        ),
    ] {
        assert_refused(holds(text, &item()), words);
    }
}

#[test]
fn the_deepest_expressions_fit_on_the_stack() {
    let text = format!("{}n = :2{}", "NOT(".repeat(299), ")".repeat(299));
    assert_eq!(holds(&text, &item()), Ok(true));
    let text = format!("SET a = {}n{}", "(n+".repeat(300), ")".repeat(300));
    assert!(update(&text, &item()).is_ok());
}

#[test]
fn updates_see_the_old_item() {
    for (text, result) in [
        ("SET n = s, s = n", "n = :Sx AND s = :1"),
        (
            "set m.b = if_not_exists(q, :5) - n",
            "m.b = :4 AND m.a = :2",
        ),
        ("REMOVE l[0], l[7] SET l[2] = :7", "l[0] = :2 AND l[1] = :7"),
        ("SET l[9] = :9, l[8] = :8", "l[3] = :8 AND l[4] = :9"),
        ("SET l = list_append(l, l)", "size(l) = :6"),
        (
            "ADD n :2, q :2, e :e2",
            "n = :3 AND q = :2 AND size(e) = :2",
        ),
        ("DELETE e :e1, q :e1", "attribute_not_exists(e)"),
    ] {
        assert_eq!(
            holds(result, &update(text, &item()).unwrap()),
            Ok(true),
            "{text}"
        );
    }
}

#[test]
fn removals_create_no_item() {
    for (text, creates) in [
        ("REMOVE a.b DELETE e :e1", false),
        ("REMOVE a ADD n :1", true),
    ] {
        let update = write(&request("UpdateExpression", text)).unwrap().update;
        assert_eq!(update.unwrap().creates_item(), creates);
    }
}

#[test]
fn bad_updates_are_refused() {
    let mut item = item();
    item.insert("b".into(), Value::Binary(vec![0; 300_000]));
    for (text, words) in [
        ("SET a = n SET c = n", "once"),
        ("SET m.a = n REMOVE m", "overlap"),
        ("REMOVE m.a, m[0]", "conflict"),
        ("REMOVE q.a", "invalid for update"),
        ("SET a = q", "does not exist"),
        ("SET a = l + l", "data type"),
        ("ADD a :x", "operand type"),
        ("SET a = b", "size"),
        ("SET a = b, c = b, d = q", "size"),
        (
            &format!("SET a = {}", "list_append(".repeat(330)),
            "operators",
        ),
    ] {
        assert_refused(update(text, &item), words);
    }
}

#[test]
fn projections_keep_the_structure() {
    let request = request("ProjectionExpression", "l[2], l[0], m.q, n.a, s");
    let read = ReadExpressions::parse(&request, ReadKind::Get).unwrap();
    let expected = json!({"l": {"L": [{"N": "1"}, {"N": "3"}]}, "s": {"S": "Sx"}});
    assert_eq!(json!(read.projection.unwrap().apply(&item())), expected);
}

#[test]
fn key_conditions_become_ranges() {
    let range = |text| range(&request("KeyConditionExpression", text));
    let x = || b"Sx".to_vec();
    for (text, expected) in [
        ("n = :1", SortRange::Between(Unbounded, Unbounded)),
        (
            "(:x < s) AND (n = :1)",
            SortRange::Between(Excluded(x()), Unbounded),
        ),
        (
            "n = :1 AND s = :x",
            SortRange::Between(Included(x()), Included(x())),
        ),
        ("n = :1 AND begins_with(s, :x)", SortRange::Prefix(x())),
    ] {
        assert_eq!(range(text), Ok(expected));
    }
    for (text, words) in [
        ("n < :1", "not supported"),
        ("n = :x", "type"),
        ("n = :1 AND q = :1", "missed"),
        ("n = :1 OR s = :x", "OR"),
        ("n = :1 AND n = :1", "one condition"),
    ] {
        assert_refused(range(text), words);
    }
}

#[test]
fn old_parameters_work_like_expressions() {
    let write = |json: Json| write(json.as_object().unwrap());
    let one = json!({"N": "1"});
    let compare = |name| json!({"ComparisonOperator": name, "AttributeValueList": [one]});
    let many = (0..20_000).map(|index| (index.to_string(), json!({"Exists": false})));
    for (expected, result) in [
        (json!({"n": {"Value": one}, "q": compare("NE")}), true),
        (json!({"q": compare("NOT_CONTAINS")}), false),
        (many.collect(), true),
    ] {
        let condition = write(json!({"Expected": expected})).unwrap().condition;
        assert_eq!(condition.unwrap().holds(&item()), result);
    }
    let updates = json!({"n": {"Action": "ADD", "Value": one}, "s": {"Action": "DELETE"}});
    let old = write(json!({"AttributeUpdates": updates})).unwrap().update;
    assert_eq!(
        old.unwrap().apply(&item()),
        update("ADD n :1 REMOVE s", &item())
    );
    let query = json!({"KeyConditions": {"n": compare("EQ")}, "FilterExpression": "a = b"});
    assert!(range(query.as_object().unwrap()).is_ok());
    for (json, words) in [
        (
            json!({"Expected": {}, "UpdateExpression": "REMOVE a"}),
            "both",
        ),
        (json!({"ConditionalOperator": "OR"}), "without"),
        (json!({"Expected": {"n": {"Exists": true}}}), "Value must"),
        (json!({"ExpressionAttributeNames": {"#a": "a"}}), "unused"),
    ] {
        assert_refused(write(json), words);
    }
}

#[test]
fn random_expressions_never_panic() {
    let samples = [
        "SET l [ 1 ] = if_not_exists ( q , :1 ) + n REMOVE m . a ADD e :e2",
        "NOT ( size ( l ) > :1 ) OR n IN ( :1 , s )",
        "é # : <> AND BETWEEN 4294967295 DELETE list_append",
    ]
    .map(lexer::tokens);
    let (words, item) = (samples.concat(), item());
    let mut rng = fastrand::Rng::with_seed(4);
    let mut valid = 0;
    for _ in 0..5000 {
        let mut tokens = rng.choice(&samples).unwrap().clone();
        for _ in 0..rng.usize(1..3) {
            *rng.choice(&mut tokens).unwrap() = rng.choice(&words).unwrap();
        }
        tokens.truncate(rng.usize(..60));
        let text = tokens.join(" ");
        valid += usize::from(holds(&text, &item).is_ok() || update(&text, &item).is_ok());
    }
    assert!(valid > 50, "{valid}");
}
