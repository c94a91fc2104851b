//! Statements of PartiQL, alone, in batches and in transactions.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::json;
use sterna_core::evaluation::{Access, WriteAccess};

use crate::Operation;
use crate::parameters::Json;

use super::keyspace::{Fault, Keyspace};

const KEY: &str = "p = 'a' AND s = 1";

impl Keyspace {
    /// A keyspace whose table has the items `a1` to `c4`. `n` counts them from 0, and `g` is `x` if `s` is odd.
    fn filled(partitions: u16) -> Self {
        let mut keyspace = Self::new(partitions);
        for n in 0..12 {
            let (p, s) = (["a", "b", "c"][n / 4], n % 4 + 1);
            let g = if s % 2 == 1 { "x" } else { "y" };
            let item = format!("{{'p': '{p}', 's': {s}, 'g': '{g}', 'n': {n}, 'v': 'hidden'}}");
            keyspace.execute(&format!("INSERT INTO tab VALUE {item}"), "{'Items':[]}");
        }
        keyspace
    }

    /// Makes a call. `expected` is as in [`Self::run`].
    #[track_caller]
    fn expect(&mut self, operation: &str, request: &Json, expected: &str) {
        self.run(&format!("{} => {expected}", call(operation, request)));
    }

    #[track_caller]
    fn execute(&mut self, statement: &str, expected: &str) {
        let request = json!({"Statement": statement.replace("$KEY", KEY)});
        self.expect("ExecuteStatement", &request, expected);
    }

    #[track_caller]
    fn batch(&mut self, statements: &[&str], expected: &str) {
        let request = json!({"Statements": entries(statements)});
        self.expect("BatchExecuteStatement", &request, expected);
    }

    #[track_caller]
    fn transact(&mut self, statements: &[&str], expected: &str) {
        let request = json!({"TransactStatements": entries(statements)});
        self.expect("ExecuteTransaction", &request, expected);
    }

    /// The keys in all pages of a `SELECT`, such as `a1`.
    #[track_caller]
    fn keys(&mut self, statement: &str, limit: usize) -> Vec<String> {
        let mut request = json!({"Statement": statement, "Limit": limit});
        let mut keys = Vec::new();
        loop {
            let mut page = self.answer(&call("ExecuteStatement", &request));
            let Some(items) = page["Items"].as_array() else {
                panic!("{statement}: {page}")
            };
            assert!(items.len() <= limit, "{statement}: {page}");

            let key = |item: &Json| format!("{}{}", item["p"]["S"], item["s"]["N"]);
            keys.extend(items.iter().map(|it| key(it).replace('"', "")));

            request["NextToken"] = page["NextToken"].take();
            if request["NextToken"].is_null() {
                return keys;
            }
        }
    }
}

/// Escapes single quotes, which scripts would turn into double ones.
fn call(operation: &str, request: &Json) -> String {
    format!("{operation} {request}").replace('\'', "\\u0027")
}

fn entries(statements: &[&str]) -> Json {
    let entry = |text: &&str| json!({"Statement": text.replace("$KEY", KEY)});
    statements.iter().map(entry).collect()
}

#[test]
fn insert_never_replaces_an_item() {
    let mut keyspace = Keyspace::new(1);
    let request = json!({
        "Statement": "INSERT INTO \"tab\" VALUE {'p': ?, 's': 1, 'b': ?}",
        "Parameters": [{"S": "a"}, {"B": "AQ=="}],
        "ReturnConsumedCapacity": "TOTAL",
    });

    let done = "{'Items':[], 'ConsumedCapacity':{$T, 'CapacityUnits':1.0}}";
    keyspace.expect("ExecuteStatement", &request, done);
    keyspace.execute(
        "INSERT INTO tab VALUE {'p': 'a', 's': 1}",
        "#DuplicateItemException",
    );
    keyspace.execute("INSERT INTO tab VALUE {'p': 'a'}", "Validation Missing");
    keyspace.execute("INSERT INTO other VALUE {'p': 'a'}", "ResourceNotFound");
    keyspace.run("GetItem {$T, 'Key':{$1}} => {'Item':{'b':{'B':'AQ=='}}}");
}

#[test]
fn update_changes_an_existing_item() {
    let mut keyspace = Keyspace::filled(1);
    for (clauses, returning, expected) in [
        (
            "SET l = [1], e = <<'a', 'b'>> SET m = {'k': 1} REMOVE v",
            "ALL OLD",
            "{'Items':[{$1, 'v':{'S':'hidden'}, 'l':null}]}",
        ),
        (
            "SET n = n + 5 - 2, l = LIST_APPEND(l, [2]), e = set_add(e, <<'c'>>)",
            "MODIFIED NEW",
            "{'Items':[{'p':null, 'n':{'N':'3'}, 'l':{'L':[{'N':'1'}, {'N':'2'}]}, 'e':{'SS':['a', 'b', 'c']}}]}",
        ),
        (
            "SET e = set_delete(e, <<'a'>>), m.j = if_not_exists(m.j, 7) REMOVE l[0]",
            "ALL NEW",
            "{'Items':[{'v':null, 'e':{'SS':['b', 'c']}, 'l':{'L':[{'N':'2'}]}, 'm':{'M':{'j':{'N':'7'}}}}]}",
        ),
        ("SET n = 9", "MODIFIED OLD", "{'Items':[{'n':{'N':'3'}}]}"),
        ("REMOVE n", "MODIFIED NEW", "{'Items':[]}"),
        ("SET s = 2", "ALL NEW", "Validation part of the key"),
        ("SET n = g + 1", "ALL NEW", "Validation incorrect data type"),
    ] {
        let statement = format!("UPDATE tab {clauses} WHERE $KEY RETURNING {returning} *");
        keyspace.execute(&statement, expected);
    }
}

#[test]
fn a_write_needs_the_whole_key_and_obeys_further_conditions() {
    let mut keyspace = Keyspace::filled(1);
    for (clause, update, delete) in [
        ("p = 'a'", "mandatory equality", "mandatory equality"),
        ("$KEY OR n = 0", "mandatory equality", "mandatory equality"),
        ("p = 'a' AND s = '1'", "schema", "schema"),
        ("p = 'z' AND s = 1", "Conditional", "{'Items':[]}"),
        ("p = 'z' AND s = 1 AND n = 1", "Conditional", "{'Items':[]}"),
        ("$KEY AND n = 1", "Conditional", "Conditional"),
        ("$KEY AND s = 2", "Conditional", "Conditional"),
        ("$KEY AND (n = 1 OR n = 0)", "{'Items':[]}", "{'Items':[]}"),
    ] {
        keyspace.execute(&format!("UPDATE tab SET w = 1 WHERE {clause}"), update);
        keyspace.execute(&format!("DELETE FROM tab WHERE {clause}"), delete);
    }
    assert_eq!(keyspace.stored_items(), 11);
}

#[test]
fn delete_returns_the_old_item() {
    let mut keyspace = Keyspace::filled(1);
    let request = json!({
        "Statement": format!("DELETE FROM tab WHERE {KEY} AND n = 1"),
        "ReturnValuesOnConditionCheckFailure": "ALL_OLD",
    });
    keyspace.expect("ExecuteStatement", &request, "{'Item':{$1}}");

    let statement = "DELETE FROM tab WHERE $KEY RETURNING ALL OLD *";
    keyspace.execute(statement, "{'Items':[{$1}]}");
    keyspace.execute(statement, "{'Items':[]}");
}

#[test]
fn select_names_columns_after_the_end_of_their_paths() {
    let mut keyspace = Keyspace::filled(1);
    keyspace.execute(
        "UPDATE tab SET m = {'l': [5, 6]} WHERE $KEY",
        "{'Items':[]}",
    );

    keyspace.execute(
        "SELECT n, size(v), m.l[1], absent FROM tab WHERE $KEY",
        "{'Items':[{'n':{'N':'0'}, '_2':{'N':'6'}, 'l[1]':{'N':'6'}, 'p':null, 'absent':null}]}",
    );
    keyspace.execute("SELECT absent FROM tab WHERE $KEY", "{'Items':[{}]}");
    keyspace.execute("SELECT * FROM tab WHERE $KEY AND n = 1", "{'Items':[]}");
}

#[test]
fn select_returns_the_same_order_for_any_limit() {
    for partitions in [1, 4] {
        let mut keyspace = Keyspace::filled(partitions);
        for (rest, expected) in [
            ("tab WHERE p = 'b'", "b1 b2 b3 b4"),
            ("tab WHERE p = 'b' AND s > 1 AND 4 > s", "b2 b3"),
            ("tab WHERE p = 'b' AND n <> 5 ORDER BY s DESC", "b4 b3 b1"),
            ("tab WHERE p IN ['c', 'z', 'a'] AND s < 3", "a1 a2 c1 c2"),
            (
                "tab WHERE p IN ['a', 'c'] AND s IN [1, 4] ORDER BY p DESC",
                "c1 c4 a1 a4",
            ),
            (
                "tab WHERE p IN ['a', 'c'] AND s IN [1, 4] ORDER BY p, s DESC",
                "a4 a1 c4 c1",
            ),
            ("tab.local WHERE p = 'a' ORDER BY g DESC", "a4 a2 a3 a1"),
            ("tab.local WHERE p = 'a' AND begins_with(g, 'y')", "a2 a4"),
            ("\"tab\".\"global\" WHERE g = 'x' AND n = 6", "b3"),
            ("tab.global WHERE n = 7", "b4"),
        ] {
            for limit in [1, 2, 3, 100] {
                let keys = keyspace.keys(&format!("SELECT * FROM {rest}"), limit);
                assert_eq!(keys.join(" "), expected, "{rest}, limit {limit}");
            }
        }
    }
}

#[test]
fn select_follows_the_rules_of_indexes() {
    let mut keyspace = Keyspace::filled(1);
    for (statement, expected) in [
        (
            "SELECT * FROM tab.global WHERE g = 'x' AND n = 0",
            "{'Items':[{$1, 'n':{'N':'0'}, 'v':null}]}",
        ),
        (
            "SELECT v FROM tab.local WHERE p = 'a' AND g = 'x' AND s = 1",
            "{'Items':[{'v':{'S':'hidden'}}]}",
        ),
        ("SELECT * FROM tab.global WHERE v > 'a'", "{'Items':[]}"),
        ("SELECT v FROM tab.global", "Validation project"),
        (
            "SELECT * FROM tab.global WHERE g = 'x' AND v > 'a'",
            "Validation filter",
        ),
        ("SELECT * FROM tab.other", "Validation index"),
        ("SELECT * FROM tab WHERE p = 1", "Validation type"),
    ] {
        keyspace.execute(statement, expected);
    }

    let request = json!({"Statement": "SELECT * FROM tab.global", "ConsistentRead": true});
    keyspace.expect("ExecuteStatement", &request, "Validation Consistent");
}

#[test]
fn the_condition_on_a_local_index_sees_the_fetched_item() {
    let mut keyspace = Keyspace::filled(2);
    keyspace.execute("UPDATE tab REMOVE v WHERE $KEY", "{'Items':[]}");

    for condition in ["v IS MISSING", "p = 'a' AND v IS MISSING", "n = 0"] {
        keyspace.execute(
            &format!("SELECT p, s, n FROM tab.local WHERE {condition}"),
            "{'Items':[{$1, 'n':{'N':'0'}}]}",
        );
        keyspace.execute(
            &format!("SELECT * FROM tab.local WHERE {condition}"),
            "{'Items':[{$1, 'n':null}]}",
        );
    }
}

#[test]
fn select_reads_an_index_with_several_key_attributes() {
    let mut keyspace = Keyspace::new(4);
    keyspace.run(
        "CreateTable {'TableName':'wide', $BILLING, 'KeySchema':[$HASH, {'AttributeName':'s','KeyType':'RANGE'}],
        'AttributeDefinitions':[{'AttributeName':'p','AttributeType':'S'}, {'AttributeName':'s','AttributeType':'N'},
            {'AttributeName':'g','AttributeType':'S'}, {'AttributeName':'n','AttributeType':'N'}],
        'GlobalSecondaryIndexes':[{'IndexName':'four', 'Projection':{'ProjectionType':'ALL'}, 'KeySchema':[{'AttributeName':'g','KeyType':'HASH'},
            $HASH, {'AttributeName':'n','KeyType':'RANGE'}, {'AttributeName':'s','KeyType':'RANGE'}]}]}",
    );
    for p in ["a", "b"] {
        for s in 1..=4 {
            let item = format!("{{'p': '{p}', 's': {s}, 'g': 'x', 'n': {}}}", s % 2);
            keyspace.execute(&format!("INSERT INTO wide VALUE {item}"), "{'Items':[]}");
        }
    }

    for (clause, expected) in [
        ("g = 'x' AND p = 'a'", "a2 a4 a1 a3"),
        ("g = 'x' AND p = 'a' AND s > 2", "a4 a3"),
        ("g = 'x' AND p = 'a' AND n = 1 ORDER BY s DESC", "a3 a1"),
        (
            "g = 'x' AND p IN ['a', 'b'] AND n < 1 ORDER BY p DESC, n, s",
            "b2 b4 a2 a4",
        ),
        ("p = 'b' AND s = 3", "b3"),
    ] {
        let keys = keyspace.keys(&format!("SELECT * FROM wide.four WHERE {clause}"), 1);
        assert_eq!(keys.join(" "), expected, "{clause}");
    }

    let opposed = "SELECT * FROM wide.four WHERE g = 'x' AND p = 'a' ORDER BY n, s DESC";
    keyspace.execute(opposed, "Validation direction");
}

#[test]
fn limit_counts_before_the_filter_and_a_token_belongs_to_its_statement() {
    let mut keyspace = Keyspace::filled(1);
    let mut request = json!({
        "Statement": "SELECT * FROM tab WHERE p = ? AND n = 3",
        "Parameters": [{"S": "a"}],
        "Limit": 2,
    });
    let expected = "{'Items':[], 'LastEvaluatedKey':{$2}}";
    keyspace.expect("ExecuteStatement", &request, expected);

    let first = keyspace.answer(&call("ExecuteStatement", &request));
    request["NextToken"] = first["NextToken"].clone();
    keyspace.expect("ExecuteStatement", &request, "{'Items':[{'n':{'N':'3'}}]}");

    request["Parameters"] = json!([{"S": "b"}]);
    keyspace.expect("ExecuteStatement", &request, "Validation NextToken");
    request["NextToken"] = json!("no token");
    keyspace.expect("ExecuteStatement", &request, "Validation NextToken");
}

#[test]
fn the_ranges_of_a_page_share_its_size() {
    let mut keyspace = Keyspace::new(1);
    for p in ["a", "b", "c", "d"] {
        keyspace.put_large(&format!("'p':{{'S':'{p}'}}, 's':{{'N':'1'}}"), 400_000);
    }

    let statement = "SELECT p, s FROM tab WHERE p IN ['a', 'b', 'c', 'd']";
    keyspace.execute(statement, "{'LastEvaluatedKey':{'p':{'S':'c'}}}");
    assert_eq!(keyspace.keys(statement, 100), ["a1", "b1", "c1", "d1"]);
}

fn random_condition(rng: &mut fastrand::Rng, depth: u32) -> String {
    if depth > 0 {
        let keyword = rng.choice(["AND", "AND", "OR"]).unwrap();
        let [left, right] = [(); 2].map(|()| {
            let smaller = rng.u32(..depth);
            random_condition(rng, smaller)
        });
        return format!("({left} {keyword} {right})");
    }

    let [p, other] = [(); 2].map(|()| rng.char('a'..='d'));
    let (s, comparator) = (rng.u32(0..6), rng.choice(["=", "<", "<=", ">", ">=", "<>"]));
    let comparator = comparator.unwrap();
    let predicates = [
        format!("p = '{p}'"),
        format!("p IN ['{p}', '{other}']"),
        format!("p IN ['{p}', '{other}'] AND s {comparator} {s}"),
        format!("p {comparator} '{p}'"),
        format!("{s} {comparator} s"),
        format!("s BETWEEN {s} AND {}", s + rng.u32(..3)),
        format!("s IN [{s}, 2]"),
        format!("NOT s = {s}"),
        format!("n {comparator} {s}"),
    ];
    rng.choice(predicates).unwrap()
}

#[test]
fn planned_ranges_find_what_a_scan_finds() {
    let seed = std::env::var("STERNA_SEED").map_or(fastrand::u64(..), |it| it.parse().unwrap());
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut keyspace = Keyspace::filled(4);

    for _ in 0..500 {
        let clause = random_condition(&mut rng, 4);
        let statement = format!("SELECT * FROM tab WHERE {clause}");
        let mut planned = keyspace.keys(&statement, rng.usize(1..6));

        // The planner ignores what follows a `NOT`.
        let mut scanned = keyspace.keys(&format!("SELECT * FROM tab WHERE NOT NOT {clause}"), 100);

        planned.sort();
        scanned.sort();
        assert_eq!(planned, scanned, "{clause}");
    }
}

#[test]
fn each_statement_of_a_batch_has_its_own_result() {
    for partitions in [1, 4] {
        let mut keyspace = Keyspace::filled(partitions);
        keyspace.batch(
            &[
                "UPDATE tab SET n = 20 WHERE $KEY RETURNING MODIFIED NEW *",
                "INSERT INTO tab VALUE {'p': 'z', 's': 1}",
                "INSERT INTO tab VALUE {'p': 'b', 's': 1}",
                "DELETE FROM tab WHERE p = 'c' AND s = 1 AND n = 0",
                "DELETE FROM other WHERE $KEY",
                "DELETE tab",
                "EXISTS(SELECT * FROM tab WHERE $KEY)",
            ],
            "{'Responses':[{$T, 'Item':{'n':{'N':'20'}}}, {$T, 'Item':null, 'Error':null}, {$T, 'Error':{'Code':'DuplicateItem'}},
                {$T, 'Error':{'Code':'ConditionalCheckFailed'}}, {'Error':{'Code':'ResourceNotFound'}},
                {'Error':{'Code':'ValidationError'}}, {'Error':{'Code':'ValidationError'}}]}",
        );

        keyspace.batch(
            &[
                "SELECT s FROM tab WHERE p = 'z' AND s = 1",
                "SELECT * FROM tab WHERE p = 'z' AND s = 2",
                "SELECT * FROM tab WHERE p = 'z'",
                "SELECT * FROM tab.local WHERE $KEY",
            ],
            "{'Responses':[{$T, 'Item':{'s':{'N':'1'}, 'p':null}}, {$T, 'Item':null, 'Error':null},
                {'Error':{'Code':'ValidationError'}}, {'Error':{'Code':'ValidationError'}}]}",
        );
    }
}

#[test]
fn batches_and_transactions_are_refused_as_a_whole() {
    type Run = fn(&mut Keyspace, &[&str], &str);

    for (run, limit) in [(Keyspace::batch as Run, 25), (Keyspace::transact, 100)] {
        let mut keyspace = Keyspace::new(4);
        let insert = |s| format!("INSERT INTO tab VALUE {{'p': 'a', 's': {s}}}");
        let inserts = Vec::from_iter((0..=limit).map(insert));
        let inserts = Vec::from_iter(inserts.iter().map(String::as_str));

        run(&mut keyspace, &[], "Validation length");
        run(&mut keyspace, &inserts, "Validation length");
        let mixed = [inserts[0], "SELECT * FROM tab WHERE $KEY"];
        run(&mut keyspace, &mixed, "Validation either");
        let twice = [inserts[1], "DELETE FROM tab WHERE $KEY"];
        run(&mut keyspace, &twice, "Validation duplicates");
        assert_eq!(keyspace.stored_items(), 0);

        run(&mut keyspace, &inserts[1..], "{'__type':null}");
        assert_eq!(keyspace.stored_items(), limit);
    }
}

const INCREMENTS: [&str; 2] = [
    "UPDATE tab SET n = n + 10 WHERE $KEY RETURNING MODIFIED NEW *",
    "UPDATE tab SET n = n + 10 WHERE p = 'a' AND s = 2 RETURNING MODIFIED NEW *",
];
const INCREMENTED: &str = "{'Responses':[{'Item':{'n':{'N':'10'}}}, {'Item':{'n':{'N':'11'}}}]}";

#[test]
fn the_retry_of_a_batch_repeats_none_of_its_writes() {
    let mut keyspace = Keyspace::filled(1);
    keyspace.batch(&INCREMENTS, INCREMENTED);

    keyspace.request -= 1;
    keyspace.is_retry = true;
    keyspace.batch(&INCREMENTS, INCREMENTED);
}

#[test]
fn a_statement_that_is_refused_in_a_retry_may_have_run() {
    for fault in [Fault::Refused, Fault::Overloaded] {
        let mut keyspace = Keyspace::filled(1);
        keyspace.batch(&INCREMENTS, INCREMENTED);

        keyspace.request -= 1;
        keyspace.is_retry = true;
        keyspace.faults.lock().unwrap().push_back(fault);
        keyspace.batch(
            &INCREMENTS,
            "{'Responses':[{'Error':{'Code':'InternalServerError'}}, {'Item':{'n':{'N':'11'}}}]}",
        );
    }
}

#[test]
fn a_batch_fails_only_if_no_statement_is_answered() {
    let mut keyspace = Keyspace::filled(1);
    keyspace.down = Some(0);
    keyspace.batch(&INCREMENTS, "ServiceUnavailable");

    keyspace.down = None;
    keyspace.faults.lock().unwrap().push_back(Fault::Refused);
    keyspace.batch(
        &INCREMENTS,
        "{'Responses':[{'Error':{'Code':'ThrottlingError'}}, {'Item':{'n':{'N':'11'}}}]}",
    );
}

#[test]
fn a_batch_survives_an_outdated_definition() {
    let mut keyspace = Keyspace::filled(4);
    let outdated = std::mem::take(&mut keyspace.cache);
    keyspace.run(
        "UpdateTimeToLive {$T, 'TimeToLiveSpecification':{'Enabled':true, 'AttributeName':'t'}}",
    );

    keyspace.cache = outdated;
    keyspace.batch(&INCREMENTS, INCREMENTED);
}

#[test]
fn a_transaction_writes_all_or_nothing() {
    for partitions in [1, 4] {
        let mut keyspace = Keyspace::filled(partitions);
        let statements = [
            "EXISTS(SELECT * FROM tab WHERE p = 'b' AND s = 1 AND w IS MISSING)",
            "INSERT INTO tab VALUE {'p': 'z', 's': 1}",
            "UPDATE tab SET n = n + 1 WHERE $KEY",
            "DELETE FROM tab WHERE p = 'c' AND s = 1",
        ];
        keyspace.transact(&statements, "{'Responses':[]}");
        keyspace.transact(&statements, "Canceled [None, DuplicateItem, None, None]");

        let absent = "EXISTS(SELECT * FROM tab WHERE p = 'c' AND s = 1 AND w IS MISSING)";
        keyspace.transact(&[statements[2], absent], "[None, ConditionalCheckFailed]");
        let mistyped = "DELETE FROM tab WHERE p = 1 AND s = 1";
        keyspace.transact(&[statements[2], mistyped], "[None, ValidationError]");
        keyspace.transact(&INCREMENTS, "Validation RETURNING");
        keyspace.execute(statements[0], "Validation EXISTS");

        keyspace.transact(
            &[
                "SELECT n FROM tab WHERE $KEY",
                "SELECT * FROM tab WHERE p = 'c' AND s = 1",
            ],
            "{'Responses':[{'Item':{'n':{'N':'1'}, 'p':null}}, {}]}",
        );
        keyspace.transact(&["SELECT * FROM tab"], "Validation primary key");
    }
}

#[test]
fn a_transaction_with_a_token_happens_once() {
    let mut keyspace = Keyspace::filled(4);
    let request = |amount: &str| {
        let statement = format!("UPDATE tab SET n = n + ? WHERE {KEY}");
        let entry = json!({"Statement": statement, "Parameters": [{"N": amount}]});
        json!({"TransactStatements": [entry], "ClientRequestToken": "once"})
    };

    keyspace.expect("ExecuteTransaction", &request("5"), "{'Responses':[]}");
    keyspace.expect("ExecuteTransaction", &request("5"), "{'Responses':[]}");
    keyspace.expect("ExecuteTransaction", &request("6"), "Idempotent");
    keyspace.run("GetItem {$T, 'Key':{$1}} => {'Item':{'n':{'N':'5'}}}");
}

#[test]
fn a_statement_needs_the_permissions_of_its_operation() {
    let access = |prefix: &'static str, is_write_only, writes| Access {
        prefix: Some(prefix.into()),
        is_write_only,
        writes,
    };
    let tokens = [
        access("t", false, WriteAccess::None),
        access("t", true, WriteAccess::Data),
        access("t", false, WriteAccess::Data),
        access("u", false, WriteAccess::All),
    ];

    // For the reader, the writer, the one with both permissions, and the one with another prefix.
    for (statement, allowed) in [
        ("SELECT * FROM tab WHERE $KEY", "+-+-"),
        ("INSERT INTO tab VALUE {'p': 'z', 's': 1}", "--+-"),
        ("UPDATE tab SET n = 1 WHERE $KEY", "--+-"),
        ("DELETE FROM tab WHERE $KEY", "-++-"),
        ("DELETE FROM tab WHERE $KEY AND n = 0", "--+-"),
    ] {
        for (token, sign) in tokens.iter().zip(allowed.chars()) {
            let expected = if sign == '+' {
                "{'__type':null}"
            } else {
                "AccessDenied"
            };
            let keyspace = || {
                let mut keyspace = Keyspace::filled(1);
                keyspace.access = token.clone();
                keyspace
            };

            keyspace().execute(statement, expected);
            keyspace().batch(&[statement], expected);
            keyspace().transact(&[statement], expected);
        }
    }
}

#[test]
fn one_denied_statement_keeps_a_batch_from_running() {
    let mut keyspace = Keyspace::filled(1);
    keyspace.access.is_write_only = true;

    let statements = [
        "DELETE FROM tab WHERE p = 'b' AND s = 1",
        "DELETE FROM tab WHERE $KEY RETURNING ALL OLD *",
    ];
    keyspace.batch(&statements, "AccessDenied");
    assert_eq!(keyspace.stored_items(), 12);
}

#[test]
fn a_call_counts_as_the_operation_of_its_statements() {
    let equivalent = |operation: Operation, request: Json| {
        operation.equivalent(request.to_string().as_bytes()).name()
    };

    for (statement, alone, is_write) in [
        ("select * from tab", "Query", false),
        ("/* SELECT */ insert", "PutItem", true),
        ("-- SELECT\nUPDATE", "UpdateItem", true),
        ("DELETE", "DeleteItem", true),
        ("'DELETE'", "Query", false),
    ] {
        let request = json!({"Statement": statement});
        assert_eq!(equivalent(Operation::ExecuteStatement, request), alone);

        let entries = entries(&["malformed", statement]);
        let request = json!({"Statements": entries, "TransactStatements": entries});
        for operation in [
            Operation::BatchExecuteStatement,
            Operation::ExecuteTransaction,
        ] {
            let name = equivalent(operation, request.clone());
            assert_eq!(name.contains("Write"), is_write, "{statement}: {name}");
        }
    }
}

#[test]
fn whole_keys_are_read_as_items_however_many_they_are() {
    let mut keyspace = Keyspace::filled(4);
    for s in 100..400 {
        let item = format!("{{'p': 'a', 's': {s}, 'v': '{}'}}", "x".repeat(500));
        keyspace.execute(&format!("INSERT INTO tab VALUE {item}"), "{'Items':[]}");
    }

    // These are more pairs than a statement has ranges.
    let sort_keys = Vec::from_iter((3..63).map(|it| it.to_string())).join(", ");
    let statement = format!("SELECT * FROM tab WHERE p IN ['c', 'a'] AND s IN [{sort_keys}, 3]");
    let descending = format!("{statement} ORDER BY p DESC, s DESC");

    for limit in [1, 3, 100] {
        keyspace.answered_bytes.store(0, Relaxed);
        assert_eq!(keyspace.keys(&statement, limit), ["a3", "a4", "c3", "c4"]);
        assert_eq!(keyspace.keys(&descending, limit), ["c4", "c3", "a4", "a3"]);

        let answered = keyspace.answered_bytes.load(Relaxed);
        assert!(answered < 5_000, "{answered} bytes");
    }
}

#[test]
fn a_select_of_whole_keys_fails_if_one_of_their_partitions_does() {
    let mut keyspace = Keyspace::filled(4);
    let statement = "SELECT * FROM tab WHERE p IN ['a', 'b', 'c'] AND s = 1";
    let request = call("ExecuteStatement", &json!({"Statement": statement}));

    let counts = Vec::from_iter((0..4).map(|partition| {
        keyspace.down = Some(partition);
        keyspace.answer(&request)["Items"].as_array().map(Vec::len)
    }));
    assert!(counts.contains(&None), "{counts:?}");
    assert!(
        counts.iter().flatten().all(|count| *count == 3),
        "{counts:?}"
    );
}
