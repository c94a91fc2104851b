//! Which items the files of an import with `--table` give.

use std::fs;

use clap::Parser as _;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use sterna_test_fake::assert_contains;
use sterna_wire::change_record::{Change, ChangeRecord, TableChange};

use super::csv_items::Types;
use super::dynamodb;
use super::layout::Layout;
use super::manifest::data_files;
use super::source::Record;
use super::target_table::TargetTable;

#[derive(clap::Parser)]
struct Options {
    #[command(flatten)]
    layout: Layout,
}

/// What an import into `orders` would send. That table has the key `id`, and an index on the binary attribute `hash`.
#[derive(Debug, Default)]
struct Import {
    /// A deletion is `{"deleted": KEY}`.
    items: Vec<Value>,
    errors: Vec<String>,
    notes: String,
}

impl Import {
    fn of(text: &str) -> Self {
        Self::with("", text).unwrap()
    }

    /// Fails if the whole file is refused.
    fn with(options: &str, text: &str) -> Result<Self, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();

        let line = format!("sterna --table orders {options}");
        let Options { layout } = Options::try_parse_from(line.split_whitespace()).unwrap();
        let types = [("id", "S"), ("hash", "B")];
        let table = TargetTable {
            name: "orders".to_owned(),
            partition: "id".to_owned(),
            sort: None,
            types: Types::from(types.map(|(name, kind)| (name.to_owned(), kind.to_owned()))),
        };

        let files = data_files(file.path()).unwrap();
        let source = dynamodb::source(table, files, &layout, &ProgressBar::hidden());
        let mut source = source.map_err(|error| error.to_string())?;

        let mut import = Self::default();
        while let Some(Record { line, content }) = source.next().unwrap() {
            match content {
                Ok((_, record)) => import.items.push(item_in(&record)),
                Err(reason) => import.errors.push(format!("line {line}: {reason}")),
            }
        }
        import.notes = Vec::from_iter(source.notes.texts).join("\n");
        Ok(import)
    }

    /// The keys of the items, if there was no error.
    fn ids(&self) -> String {
        assert!(self.errors.is_empty(), "{self:?}");
        let ids = self.items.iter().map(|it| it["id"]["S"].as_str().unwrap());
        Vec::from_iter(ids).join(" ")
    }
}

fn item_in(record: &[u8]) -> Value {
    let record: ChangeRecord = serde_json::from_slice(record).unwrap();
    let Change::Table(_, TableChange::Item(key, item)) = record.change else {
        panic!("{record:?} is no item");
    };

    match item {
        Some(item) => json!(item),
        None => json!({"deleted": key.partition}),
    }
}

fn item(id: &str) -> Value {
    json!({"id": {"S": id}})
}

fn put(id: &str) -> Value {
    json!({"PutRequest": {"Item": item(id)}})
}

fn model(tables: &Value) -> String {
    json!({"ModelName": "Shop", "DataModel": tables}).to_string()
}

/// The JSON in one line, and as an editor on Windows saves it.
fn spellings(json: &str) -> [String; 2] {
    let pretty = format!("{:#}\n", serde_json::from_str::<Value>(json).unwrap());
    let windows = format!("\u{feff}{}", pretty.replace('\n', "\r\n"));
    [json.to_owned(), windows]
}

#[test]
fn a_model_gives_the_items_of_its_table_and_of_all_facets() {
    let text = model(&json!([
        {"TableName": "users", "TableData": [item("x")]},
        {"TableName": "orders", "TableData": [item("a")], "TableFacets": [
            {"FacetName": "Open", "TableData": [item("b"), item("c")]},
            {"FacetName": "Unused"},
            {"FacetName": "Paid", "TableData": [item("d")]},
        ]},
    ]));

    for text in spellings(&text) {
        let import = Import::of(&text);
        assert_eq!(import.ids(), "a b c d");
        assert_contains(&import.notes, "also has `users`");
    }
}

#[test]
fn maps_and_lists_of_a_model_may_be_as_a_user_has_typed_them() {
    let map = json!({"M": {"x": {"N": "1"}}});
    let faulty = json!({"M": {"x": {"N": "one"}}});
    let named_like_its_tag = json!({"M": {"M": {"S": "medium"}}});

    for (typed, wanted) in [
        (json!({"M": {"x": 1}}), &map),
        (json!({"M": map}), &map),
        (json!({"L": [{"x": 1}]}), &json!({"L": [map]})),
        (named_like_its_tag.clone(), &named_like_its_tag),
        // The node refuses this one.
        (faulty.clone(), &faulty),
    ] {
        let items = json!([{"id": {"S": "a"}, "v": typed}]);
        let import = Import::of(&model(
            &json!([{"TableName": "orders", "TableData": items}]),
        ));
        assert_eq!(&import.items[0]["v"], wanted, "{typed}");
    }
}

#[test]
fn requests_put_and_delete_in_their_order() {
    let requests = json!([put("a"), {"DeleteRequest": {"Key": item("a")}}, put("b")]);
    let wanted = [item("a"), json!({"deleted": {"S": "a"}}), item("b")];

    for file in [
        json!({"orders": requests, "users": [put("x")]}),
        json!({"RequestItems": {"orders": requests}, "ReturnConsumedCapacity": "TOTAL"}),
        json!({"orders": [
            {"PutRequest": {"Item": {"id": "a"}}},
            {"DeleteRequest": {"Key": {"id": "a"}}},
            {"PutRequest": {"Item": {"id": "b"}}},
        ]}),
        requests.clone(),
    ] {
        for text in spellings(&file.to_string()) {
            let import = Import::of(&text);
            assert_eq!(import.items, wanted, "{text}");
            assert_eq!(import.errors, [""; 0], "{text}");
            assert_contains(&import.notes, "delete an item: 1");
        }
    }
}

/// A file for three tables, with one request in each line. Those of the other tables would delete `a` and `b`.
const THREE_TABLES: &str = r#"{"users": [
{"DeleteRequest": {"Key": {"id": {"S": "x"}}}},
{"DeleteRequest": {"Key": {"id": {"S": "a"}}}}
], "orders": [
{"PutRequest": {"Item": {"id": {"S": "c"}}}}
], "carts": [
{"DeleteRequest": {"Key": {"id": {"S": "b"}}}}
]}
"#;

#[test]
fn a_document_with_a_comma_too_many_is_refused_with_line_and_column() {
    assert_eq!(Import::of(THREE_TABLES).ids(), "c");

    let text = THREE_TABLES.replace("\n], \"carts", ",\n], \"carts");
    assert_contains(&Import::with("", &text).unwrap_err(), "line 6 column 1");

    let line = text.replace('\n', "");
    assert_contains(&Import::with("", &line).unwrap_err(), "line 1 column 1");
}

#[test]
fn no_slip_in_a_document_lets_the_requests_of_other_tables_through() {
    let mut slips = Vec::new();
    for position in 0..THREE_TABLES.len() {
        let (before, after) = THREE_TABLES.split_at(position);

        slips.push(format!("{before}{}", after.split_at(1).1));
        slips.extend(
            ",:\"{}[]"
                .chars()
                .map(|extra| format!("{before}{extra}{after}")),
        );
    }

    // The first value of a file decides how the others are read.
    for first in [
        String::new(),
        format!("{}\n", item("c")),
        format!("{:#}\n", item("c")),
    ] {
        for slip in &slips {
            let text = format!("{first}{slip}");
            let items = Import::with("", &text).unwrap_or_default().items;
            assert!(items.iter().all(|it| it.get("deleted").is_none()), "{text}");
        }
    }
}

#[test]
fn no_name_of_an_attribute_has_a_meaning() {
    let name = "$serde_json::private::RawValue";
    let tagged = json!({name: {"M": {name: {"S": "1"}}}, "id": {"S": "a"}});

    for text in [
        tagged.to_string(),
        json!({name: {name: "1"}, "id": "a"}).to_string(),
        json!({"Items": [tagged]}).to_string(),
        json!({"orders": [{"PutRequest": {"Item": tagged}}]}).to_string(),
        model(&json!([{"TableName": "orders", "TableData": [tagged]}])),
    ] {
        assert_eq!(json!(Import::of(&text).items), json!([tagged]), "{text}");
    }
}

#[test]
fn a_table_may_be_named_like_other_things_that_an_import_knows() {
    for name in ["Items", "Item", "id", "DataModel"] {
        let file = json!({name: [put("a"), put("b")]});
        for text in spellings(&file.to_string()) {
            assert_eq!(Import::of(&text).ids(), "a b", "{text}");
        }
    }
}

#[test]
fn a_table_of_another_name_is_read_only_if_it_is_named_or_alone() {
    let one = json!({"Shop": [put("a")]}).to_string();
    let two = json!({"Shop": [put("a")], "users": [put("x")]}).to_string();
    let later = format!("{one}\n{}", json!({"orders": [put("b")]}));
    let twice = format!("{one}\n{one}");
    let deleting = json!({"Shop": [put("a"), {"DeleteRequest": {"Key": item("b")}}]}).to_string();

    let import = Import::of(&one);
    assert_eq!(import.ids(), "a");
    assert_contains(&import.notes, "`Shop`, the only table");

    assert_eq!(Import::of(&later).ids(), "b");
    for (text, ids) in [(&two, "a"), (&later, "a"), (&twice, "a a")] {
        assert_eq!(
            Import::with("--source-table Shop", text).unwrap().ids(),
            ids
        );
    }

    for (options, text, words) in [
        ("", &*two, "no table `orders`, but `Shop`, `users`: choose"),
        ("", &twice, "no table `orders`, but `Shop`: choose"),
        ("", &deleting, "no table `orders`, but `Shop`: choose"),
        ("--source-table shop", &one, "no table `shop`, but `Shop`"),
        ("--source-table Shop", "id,v\na,1", "names no tables"),
    ] {
        assert_contains(&Import::with(options, text).unwrap_err(), words);
    }
}

#[test]
fn an_error_in_a_document_names_its_place_and_spares_the_other_items() {
    let facet = json!({"FacetName": "Open", "TableData": [{}, item("a")]});
    let both = json!({"PutRequest": {"Item": item("x")}, "DeleteRequest": {"Key": item("x")}});

    for (text, words) in [
        (
            model(&json!([{"TableName": "orders", "TableFacets": [facet]}])),
            "line 1: item 1 of facet `Open`: the item lacks `id`",
        ),
        (
            format!("\n{}", json!({"orders": [put("a"), both]})),
            "line 2: request 2: it must have either",
        ),
        (
            format!("{}\n{}", model(&json!([{}])), item("a")),
            "line 1: `DataModel` is not as NoSQL Workbench writes it: missing field `TableName`",
        ),
    ] {
        let import = Import::of(&text);
        assert_eq!(import.items, [item("a")], "{text}");
        assert_contains(&import.errors.concat(), words);
    }
}

#[test]
fn plain_json_gets_the_types_of_its_values() {
    let plain =
        r#"{"id":"a","hash":"QUI=","paid":true,"note":null,"lines":[{"n":1.50,"t":""},[]]}"#;
    let wanted = json!({"id": {"S": "a"}, "hash": {"B": "QUI="}, "paid": {"BOOL": true}, "note": {"NULL": true},
        "lines": {"L": [{"M": {"n": {"N": "1.5"}, "t": {"S": ""}}}, {"L": []}]}});

    for file in [
        plain.to_owned(),
        format!("[{plain}]"),
        format!(r#"{{"Item":{plain}}}"#),
        format!(r#"{{"Items":[{plain}],"Count":1}}"#),
    ] {
        for text in spellings(&file) {
            assert_eq!(json!(Import::of(&text).items), json!([wanted]), "{text}");
        }
    }
}

#[test]
fn plain_numbers_keep_38_digits() {
    let digits = "1234567890123456789.0123456789012345678";
    let import = Import::of(&format!(
        "{{\"id\":\"a\",\"v\":[{digits},-1E+2]}}\n{{\"id\":\"b\",\"v\":{digits}9}}"
    ));

    let wanted = json!({"id": {"S": "a"}, "v": {"L": [{"N": digits}, {"N": "-100"}]}});
    assert_eq!(import.items, [wanted]);
    assert_contains(&import.errors.concat(), "line 2: `v` cannot be stored");
}

#[test]
fn plain_json_may_have_32_levels() {
    let nested = |levels: usize| {
        let lists = "[".repeat(levels) + &"]".repeat(levels);
        Import::of(&format!(r#"{{"id":"a","v":{lists}}}"#))
    };

    assert_eq!(nested(32).ids(), "a");
    for levels in [33, 100_000] {
        assert_contains(&nested(levels).errors.concat(), "more than 32 nested");
    }
}

#[test]
fn the_key_decides_whether_an_item_has_type_tags() {
    let import = Import::of(r#"{"id":"a","size":{"S":"x"},"Item":"shoe","DataModel":[]}"#);
    let wanted = json!({"id": {"S": "a"}, "size": {"M": {"S": {"S": "x"}}}, "Item": {"S": "shoe"}, "DataModel": {"L": []}});
    assert_eq!(import.items, [wanted]);
    assert_contains(&import.notes, "`size` looks like a value with a type tag");

    // A line of an export may have further fields.
    let exported = json!({"id": 1, "Item": item("b")});
    assert_eq!(Import::of(&exported.to_string()).ids(), "b");

    let import = Import::of(&format!("{}\n{}", item("a"), json!({"id": "b"})));
    assert_eq!(import.items, [item("a")]);
    assert_contains(&import.errors.concat(), "line 2: `id` is no value");
}

#[test]
fn a_faulty_plain_item_is_refused_with_its_cause() {
    for (text, words) in [
        (r#"{"name":"a"}"#, "lacks `id`"),
        (r#"{"id":null}"#, "must be a string or a number"),
        (r#"{"id":"a","hash":"%"}"#, "Base64"),
        (r#"{"id":"a","v":{"x":1,"x":2}}"#, "`x` is there twice"),
        (r#"{"id":"a","v":1e400}"#, "`v` cannot be stored"),
    ] {
        assert_contains(&Import::of(text).errors.concat(), words);
    }
}

#[test]
fn a_line_of_csv_may_lack_its_last_cells() {
    let wanted = [
        json!({"id": {"S": "a"}, "v": {"S": "1"}, "w": {"N": "2"}}),
        json!({"id": {"S": "b"}, "v": {"S": "1"}}),
        item("c"),
    ];

    for (options, text) in [
        ("", "\u{feff}id,v,w\r\na,1,2\r\nb,1\r\nc,\r\n"),
        ("--format tsv", "id\tv\tw\na\t1\t2\nb\t1\nc\t\n"),
        ("--columns id,v,w", "\na,1,2\nb,1\nc,\n"),
    ] {
        let import = Import::with(&format!("--types w=N {options}"), text).unwrap();
        assert_eq!(import.items, wanted, "{text}");
        assert_eq!(import.notes.matches("fewer cells").count(), 1);
        assert_contains(&import.notes, "line 3 has fewer cells");
    }
}

#[test]
fn a_short_line_that_may_be_no_item_is_an_error() {
    for (options, text, errors) in [
        ("", "id,v,w\na,,\n(1 row)", 1),
        ("", "id,v,w\na,,\nb;1;2", 1),
        ("", "id,v,w\na,,\nb,1,2,3", 1),
        ("", "v,w,id\n,,a\n1,2", 1),
        // Footers.
        ("", "id,v,w\na,,\nTotal,12\n", 1),
        ("", "id,v,w\na,,\n\nTax,2\nTotal,12\n(1 row)\n\n", 3),
        // The file was cut off.
        ("", "id,v,w\na,,\nb,1", 1),
        // A joined file with other columns.
        ("", "id,v,w\na,,\nid,w\nb,2", 2),
        // Cells with a line end.
        ("--format tsv", "id\tv\tw\na\t\t\nb\t\"one\ntwo\"\t2", 2),
        ("--format tsv", "id\tv\tw\na\t\t\nb\tone\\\ntwo\t2", 2),
    ] {
        let import = Import::with(options, text).unwrap();
        assert_eq!(import.items, [item("a")], "{text}");
        assert_eq!(import.errors.len(), errors, "{text}");
    }
}

#[test]
fn only_the_last_five_short_lines_count_as_a_footer() {
    let import = Import::of("id,v,w\na,1\nb,1\nc,1\nd,1\ne,1\nf,1\n");

    assert_eq!((import.items.len(), import.errors.len()), (1, 5));
    assert_contains(
        &import.errors[0],
        "line 3: the file ends with a line that lacks cells",
    );
}
