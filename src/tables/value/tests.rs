//! Tests of values, their JSON and their stored format.

use serde_json::json;

use super::{Item, Number, Value};
use crate::ErrorKind;

fn number(text: &str) -> Number {
    text.parse().unwrap()
}

fn all_types() -> serde_json::Value {
    json!({
        "a": {"S": "x"}, "b": {"B": "/w=="}, "c": {"NS": ["-1.5", "0", "120"]},
        "d": {"L": [{"BOOL": true}, {"BOOL": false}, {"NULL": true}]},
        "e": {"M": {"n": {"N": "0.01"}}}, "f": {"SS": [""]}, "g": {"BS": [""]},
    })
}

#[test]
fn formats_are_stable() {
    let golden =
        b"\x01a\x02Sx\x01b\x02B\xff\x01c\x11E\x06N\x7f\x7d\xce\xca\xff\x02N\x80\x05N\x81\x8412\
        \x01d\x07L\x01T\x01F\x010\x01e\x08M\x01n\x04N\x81\x801\x01f\x03E\x01S\x01g\x03E\x01B";
    let mut item = Item::from_json(&all_types()).unwrap();
    assert_eq!(item.encode(), &golden[..]);
    assert_eq!(json!(Item::decode(golden)), all_types());
    assert_eq!(item.size(), 7 + 1 + 1 + 8 + 9 + 7);
    item.insert("a".into(), Value::Binary(vec![0; 299]));
    assert!(item.encode().starts_with(b"\x01a\xac\x02B"));
    assert_eq!(Item::decode(&item.encode()), Some(item));
}

#[test]
fn numbers_are_normalised() {
    for (text, normal) in [
        ("-0e1000", "0"),
        ("+001.50", "1.5"),
        (".5E+3", "500"),
        ("-10.e-4", "-0.001"),
    ] {
        assert_eq!(number(text).to_string(), normal);
    }
}

#[test]
fn sums_are_exact_or_refused() {
    let nines = "9".repeat(38);
    for (a, b, sum) in [
        (&*nines, "1", Some("1e38")),
        ("1e38", "-1", Some(&nines)),
        ("1e125", "0", Some("1e125")),
        ("1e38", "1", None),
        ("1e50", "-1", None),
        ("9e125", "9e125", None),
        ("1.1e-130", "-1e-130", None),
    ] {
        assert_eq!(number(a).checked_add(number(b)).ok(), sum.map(number));
    }
    let mut rng = fastrand::Rng::with_seed(1);
    let scaled = |integer: i128| number(&format!("{integer}e-20"));
    for _ in 0..5000 {
        let [a, b] = [(); 2].map(|()| rng.i128(-99..99) * 10_i128.pow(rng.u32(..36)));
        assert_eq!(scaled(a).checked_add(scaled(b)), Ok(scaled(a + b)));
        assert_eq!(scaled(a).checked_sub(scaled(b)), Ok(scaled(a - b)));
        assert_eq!(scaled(a).cmp(&scaled(b)), a.cmp(&b));
    }
}

#[test]
fn random_numbers_keep_their_value_and_order() {
    let mut rng = fastrand::Rng::with_seed(2);
    let mut values = vec![Value::Number(number("0"))];
    for _ in 0..10_000 {
        let digits: String = (0..rng.usize(..38)).map(|_| rng.digit(10)).collect();
        let first = rng.choice([-9, -1, 1, 9]).unwrap();
        let random = number(&format!("{first}.{digits}e{}", rng.i32(-130..=125)));
        assert_eq!(number(&random.to_string()), random);
        values.push(Value::Number(random));
    }
    values.sort();
    assert!(values.is_sorted_by_key(Value::encode));
    for value in values {
        assert_eq!(Value::decode(&value.encode()), Some(value));
    }
}

#[test]
fn bad_values_get_the_right_type_of_error() {
    let kind = |json| Value::from_json(&json).unwrap_err().kind;
    for text in [
        "",
        ".",
        "1e",
        " 1",
        "NaN",
        "--1",
        "1e126",
        "0.9e-130",
        "1e999999999",
        &"1".repeat(39),
    ] {
        assert_eq!(kind(json!({"N": text})), ErrorKind::Validation);
    }
    for json in [
        json!({"S": null}),
        json!({"S": "", "N": "1"}),
        json!({"NULL": false}),
        json!({"SS": []}),
        json!({"NS": ["1", "1.0"]}),
    ] {
        assert_eq!(kind(json), ErrorKind::Validation);
    }
    for json in [
        json!(1),
        json!({"N": 1}),
        json!({"B": "YQ"}),
        json!({"L": {}}),
    ] {
        assert_eq!(kind(json), ErrorKind::Serialization);
    }
}

#[test]
fn items_have_limits() {
    let is_valid = |name, value| Item::from(vec![("a".repeat(name), value)]).check().is_ok();
    for (name, bytes, valid) in [
        (0, 0, false),
        (65_535, 0, true),
        (65_536, 0, false),
        (1, 409_599, true),
        (1, 409_600, false),
    ] {
        assert_eq!(is_valid(name, Value::Binary(vec![0; bytes])), valid);
    }
    let mut value = Value::from_json(&json!({"SS": ["a"]})).unwrap();
    for depth in 1..40 {
        assert_eq!(is_valid(1, value.clone()), depth <= 32);
        assert_eq!(Value::decode(&value.encode()).is_some(), depth <= 32);
        assert_eq!(Value::from_json(&json!(value)).is_ok(), depth <= 32);
        value = Value::List(vec![value]);
    }
}

#[test]
fn damaged_bytes_never_panic() {
    let mut rng = fastrand::Rng::with_seed(3);
    let intact = Item::from_json(&all_types()).unwrap().encode();
    for _ in 0..20_000 {
        let mut bytes = intact.to_vec();
        for _ in 0..rng.usize(1..5) {
            bytes[rng.usize(..intact.len())] = rng.u8(..);
        }
        bytes.truncate(rng.usize(..200));
        if let Some(item) = Item::decode(&bytes) {
            assert_eq!(Item::from_json(&json!(item)), Ok(item));
        }
    }
}

#[test]
fn the_core_finds_the_same_size_in_an_encoded_item() {
    let mut item = Item::from_json(&all_types()).unwrap();
    for digits in ["0", "1", "-1", "12", "-12", "123", "1234"] {
        for exponent in [-130, -3, -2, -1, 0, 1, 2, 121] {
            item.insert(
                "n".into(),
                Value::Number(number(&format!("{digits}e{exponent}"))),
            );
            assert_eq!(
                sterna_core::tables::item_size(&item.encode()),
                item.size(),
                "{digits}e{exponent}"
            );
        }
    }
}
