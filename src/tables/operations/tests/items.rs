//! Reads and writes of items.

use crate::parameters::Json;

use super::keyspace::{CREATE, Fault, Keyspace};

fn run(script: &str) {
    for partitions in [1, 4] {
        Keyspace::new(partitions).run(script);
    }
}

/// Repeats an entry, with its number in place of `#`.
fn list(entry: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|it| entry.replace('#', &it.to_string()))).join(",")
}

fn put_batch(count: usize) -> String {
    let put = "{'PutRequest':{'Item':{'p':{'S':'#'}, 's':{'N':'1'}, 'g':{'S':'x'}}}}";
    "BatchWriteItem {'RequestItems':{'tab':[@]}}".replace('@', &list(put, count))
}

fn all_pages(keyspace: &mut Keyspace, operation: &str, parameters: &str) -> Vec<Json> {
    let (mut items, mut start) = (Vec::new(), Json::Null);
    loop {
        let call =
            format!("{operation} {{$T, 'Limit':3, 'ExclusiveStartKey':{start}, {parameters}}}");
        let mut page = keyspace.answer(&call);
        items.append(page["Items"].as_array_mut().unwrap());
        start = page["LastEvaluatedKey"].take();
        if start.is_null() {
            return items;
        }
    }
}

#[test]
fn single_items_return_what_is_asked_for() {
    run("PutItem {$T, 'Item':{$1}, 'ReturnValues':'ALL_OLD'} => {};
        UpdateItem {$ADD, 'ReturnValues':'UPDATED_NEW', 'ReturnConsumedCapacity':'TOTAL'}
            => {'Attributes':{'n':{'N':'1'}, 'p':null}, 'ConsumedCapacity':{$T, 'CapacityUnits':1.0}};
        GetItem {'TableName':$ARN, 'Key':{$1}, 'ProjectionExpression':'n', 'ReturnConsumedCapacity':'INDEXES'}
            => {'Item':{'n':{'N':'1'}, 'p':null}, 'ConsumedCapacity':{'Table':{'CapacityUnits':0.5}}};
        DeleteItem {$T, 'Key':{$1}, 'ConditionExpression':'n <> s', 'ReturnValuesOnConditionCheckFailure':'ALL_OLD'}
            => {'message':'The conditional request failed', 'Item':{$1}};
        DeleteItem {$T, 'Key':{$1}, 'ReturnValues':'ALL_OLD'} => {'Attributes':{$1}};
        GetItem {$T, 'Key':{$1}} => {}");
}

#[test]
fn equal_numbers_are_one_key() {
    run("PutItem {$T, 'Item':{'p':{'S':'a'}, 's':{'N':'0.10e1'}}};
        GetItem {$T, 'Key':{$1}} => {'Item':{$1}};
        BatchGetItem {'RequestItems':{'tab':{'Keys':[{$1}, {'p':{'S':'a'}, 's':{'N':'1.0'}}]}}} => Validation duplicates;
        GetItem {$T, 'Key':{'p':{'S':'a'}, 's':{'N':'1e999999999'}}} => Validation");
}

#[test]
fn bad_input_changes_nothing() {
    run("PutItem {$T, 'Item':{$1} => Serialization;
        PutItem {'TableName':'none', 'Item':{$1}} => ResourceNotFound;
        PutItem {$T, 'Item':{$1}, 'ReturnValues':'ALL_NEW'} => Validation;
        PutItem {$T, 'Item':{$1}, 'ReturnConsumedCapacity':'x'} => Validation;
        UpdateItem {$T, 'Key':{$1, 'n':{'N':'1'}}} => Validation schema;
        UpdateItem {$T, 'Key':{$1}, 'UpdateExpression':'REMOVE s'} => Validation key;
        UpdateItem {$T, 'Key':{$1}, 'UpdateExpression':'SET n = s, g = s'} => Validation mismatch;
        BatchWriteItem {'RequestItems':{'tab':[{'PutRequest':{'Item':{$1}}}, {'PutRequest':{'Item':{$2, 'g':{'S':''}}}}]}} => Validation;
        BatchWriteItem {'RequestItems':{'tab':[{'PutRequest':{'Item':{$1}}}], $ARN:[{'DeleteRequest':{'Key':{$1}}}]}} => duplicates;
        TransactWriteItems {'TransactItems':[{'Update':{$ADD}}, {'Update':{$ADD}}]} => Validation multiple;
        TransactWriteItems {'TransactItems':[{'Put':{$T, 'Item':{$2, 'g':{'N':'1'}}}}, {'Update':{$ADD}}]} => Canceled [ValidationError, None];
        TransactWriteItems {'TransactItems':[{'Put':{$T, 'Item':{$2, 'g':{'S':''}}}}]} => ValidationException empty;
        TransactWriteItems {'TransactItems':[{'Update':{$ADD}}, {'Update':{$T, 'Key':{$2}, 'UpdateExpression':'SET g = s'}}]}
            => {'CancellationReasons':[{'Code':'None'}, {'Code':'ValidationError'}]};
        TransactWriteItems {'TransactItems':[{'Update':{$ADD}}, {'ConditionCheck':{$T, 'Key':{$2}, 'ConditionExpression':'n = s'}}]}
            => TransactionCanceled [None, ConditionalCheckFailed];
        Scan {$T} => {'Items':[], 'Count':0, 'ScannedCount':0}");
}

#[test]
fn requests_have_limits() {
    let put = "{'Put':{$T, 'Item':{'p':{'S':'a'}, 's':{'N':'#'}, 'x':{'S':'@'}}}}";
    let large = put.replace('@', &"x".repeat(400_000));
    let mut keyspace = Keyspace::new(1);
    for (script, filling) in [
        (
            "PutItem {$T, 'Item':{$1}, 'ConditionExpression':'@'} => Validation",
            "(".repeat(4_096),
        ),
        (
            "PutItem {$T, 'Item':{$1, 'x':@ => Validation nested",
            "{'L':[".repeat(1_000),
        ),
        (
            "PutItem {$T, 'Item':{$1, 'x':{'S':'@'}}} => Validation size",
            "x".repeat(400 << 10),
        ),
        (
            "PutItem {$T, 'Item':{$1}, 'x':[@0]} => Validation many",
            "{},".repeat(250_000),
        ),
        ("@ => Validation 25", put_batch(26)),
        (
            "BatchGetItem {'RequestItems':{'tab':{'Keys':[@]}}} => Validation 100",
            list("{}", 101),
        ),
        (
            "TransactWriteItems {'TransactItems':[@]} => Validation 100",
            list(put, 101),
        ),
        (
            "TransactWriteItems {'TransactItems':[@]} => Validation MB",
            list(&large, 11),
        ),
        ("TransactWriteItems {'TransactItems':[@]}", list(&large, 4)),
        (
            "PutItem {$T, 'Item':{$1, 'x':{'S':'\\'@'}}}",
            "{".repeat(400_000),
        ),
    ] {
        keyspace.run(&script.replace('@', &filling));
    }
    keyspace.run("Query {$QUERY, 'Select':'COUNT'} => {'Count':3, 'LastEvaluatedKey':{$2}}");
}

#[test]
fn an_unknown_write_is_no_refusal_and_counts_once() {
    let mut keyspace = Keyspace::new(1);
    let add = "UpdateItem {$ADD, 'ConditionExpression':'attribute_not_exists(n)'}";
    keyspace
        .faults
        .lock()
        .unwrap()
        .extend([Fault::ReplyLost, Fault::Refused]);
    keyspace.run(&format!("{add} => InternalServerError"));
    // The client retries.
    keyspace.request -= 1;
    keyspace.run(add);
    // The node retries.
    keyspace.faults.lock().unwrap().push_back(Fault::ReplyLost);
    keyspace.run("UpdateItem {$ADD}; GetItem {$T, 'Key':{$1}} => {'Item':{'n':{'N':'2'}}}");
}

#[test]
fn a_token_counts_once_for_each_caller() {
    let mut keyspace = Keyspace::new(1);
    for caller in ["ann", "bob"] {
        keyspace.caller = caller;
        keyspace.run("TransactWriteItems {'ClientRequestToken':'t', 'TransactItems':[{'Update':{$ADD}}, {'Delete':{$T, 'Key':{$2}}}]};
            TransactWriteItems {'ClientRequestToken':'t', 'TransactItems':[{'Update':{$ADD}}, {'Delete':{'Key':{$2}, $T}}]};
            TransactWriteItems {'ClientRequestToken':'t', 'TransactItems':[{'Update':{$ADD}}]} => IdempotentParameterMismatch");
    }
    keyspace.run(
        "TransactGetItems {'TransactItems':[{'Get':{$T, 'Key':{$2}}}, {'Get':{$T, 'Key':{$1}}}]}
            => {'Responses':[{}, {'Item':{'n':{'N':'2'}}}]}",
    );
}

#[test]
fn a_transaction_spans_tables() {
    let script = "CreateTable {$NEW, $BILLING};
        TransactWriteItems {'ClientRequestToken':null, 'TransactItems':[{'Update':{$ADD}}, {'Put':{'TableName':'new', 'Item':{$1}}}]}";
    Keyspace::new(1).run(script);
    Keyspace::new(4).run(script);
}

#[test]
fn intents_are_conflicts_until_a_retry_completes_their_transaction() {
    let (mut keyspace, [other, _]) = (Keyspace::new(16), SECONDARY);
    let write = commit_at_the_primary_only(&mut keyspace);
    let read = format!(
        "TransactGetItems {{'TransactItems':[{{'Get':{{$T, 'Key':{{$1}}}}}}, {{'Get':{{$T, 'Key':{{{other}}}}}}}]}}"
    );
    keyspace.run(&format!(
        "GetItem {{$T, 'Key':{{{other}}}}} => {{'Item':null}};
        PutItem {{$T, 'Item':{{{other}}}}} => TransactionConflictException;
        BatchWriteItem {{'RequestItems':{{'tab':[{{'DeleteRequest':{{'Key':{{{other}}}}}}}]}}}} => ServiceUnavailable transaction;
        {read} => {{'CancellationReasons':[{{'Code':'None'}}, {{'Code':'TransactionConflict'}}]}};
        {write};
        {read} => {{'Responses':[{{'Item':{{'n':{{'N':'1'}}}}}}, {{'Item':{{{other}}}}}]}}"
    ));
}

/// An item in another partition than `$1`, and its neighbour.
const SECONDARY: [&str; 2] = [
    "'p':{'S':'b'}, 's':{'N':'1'}",
    "'p':{'S':'b'}, 's':{'N':'2'}",
];

/// Leaves a transaction committed, with an intent that replaces the first [`SECONDARY`] item. Returns the call.
fn commit_at_the_primary_only(keyspace: &mut Keyspace) -> String {
    let write = format!(
        "TransactWriteItems {{'ClientRequestToken':'t', 'TransactItems':[{{'Update':{{$ADD}}}}, {{'Put':{{$T, 'Item':{{{}}}}}}}]}}",
        SECONDARY[0]
    );
    // The claim, both prepares and the decision arrive, and then nothing.
    let faults = [&[Fault::None; 4][..], &[Fault::Refused; 3]].concat();
    keyspace.faults.lock().unwrap().extend(faults);
    keyspace.run(&format!("{write} => InternalServerError committed"));
    write
}

#[test]
fn an_item_does_not_expire_under_an_intent() {
    let (mut keyspace, [locked, free]) = (Keyspace::new(16), SECONDARY);
    keyspace.run(
        "UpdateTimeToLive {$T, 'TimeToLiveSpecification':{'AttributeName':'e', 'Enabled':true}}",
    );
    keyspace.sweep();
    for key in SECONDARY {
        keyspace.run(&format!(
            "PutItem {{$T, 'Item':{{{key}, 'e':{{'N':'1800000001'}}}}}}"
        ));
    }
    let write = commit_at_the_primary_only(&mut keyspace);
    keyspace.expire();
    keyspace.run(&format!(
        "DeleteItem {{$T, 'Key':{{{locked}}}}} => TransactionConflictException;
        GetItem {{$T, 'Key':{{{free}}}}} => {{'Item':null}};
        GetItem {{$T, 'Key':{{{locked}}}}} => {{'Item':{{'e':{{'N':'1800000001'}}}}}};
        {write};
        GetItem {{$T, 'Key':{{{locked}}}}} => {{'Item':{{{locked}, 'e':null}}}}"
    ));
}

#[test]
fn an_intent_does_not_lock_the_successor_of_its_table() {
    let (mut keyspace, [key, _]) = (Keyspace::new(16), SECONDARY);
    commit_at_the_primary_only(&mut keyspace);
    keyspace.run(&format!(
        "DeleteTable {{$T}}; {CREATE};
        Scan {{$T}} => {{'Count':0}};
        PutItem {{$T, 'Item':{{{key}}}}}"
    ));
}

#[test]
fn queries_filter_and_project() {
    run("PutItem {$T, 'Item':{$1, 'g':{'S':'x'}, 'n':{'N':'1'}, 'x':{'N':'1'}}};
        PutItem {$T, 'Item':{$2}};
        Query {$QUERY, 'ScanIndexForward':false, 'Limit':1, 'FilterExpression':'n = x'}
            => {'Count':0, 'ScannedCount':1, 'LastEvaluatedKey':{$2}};
        Query {$QUERY, 'Select':'COUNT'} => {'Count':2, 'Items':null, 'LastEvaluatedKey':null};
        Query {$QUERY, 'ExclusiveStartKey':{'p':{'S':'b'}, 's':{'N':'1'}}} => Validation outside;
        Query {$QUERY, 'IndexName':'local', 'ExclusiveStartKey':{$1}} => Validation schema;
        Query {$QUERY, 'IndexName':'local', 'FilterExpression':'n = x'} => Validation project;
        Scan {$T, 'IndexName':'local', 'FilterExpression':'n = x'} => {'Count':0, 'ScannedCount':1};
        Query {$QUERY, 'IndexName':'local'} => {'Items':[{$1, 'g':{'S':'x'}, 'n':null}]};
        Query {$QUERY, 'IndexName':'local', 'Select':'ALL_ATTRIBUTES'} => {'Items':[{'x':{'N':'1'}}]};
        Scan {$T, 'IndexName':'global'} => {'Items':[{$1, 'n':{'N':'1'}, 'x':null}]};
        Scan {$T, 'IndexName':'global', 'Select':'ALL_ATTRIBUTES'} => Validation;
        Scan {$T, 'IndexName':'global', 'ConsistentRead':true} => Validation;
        Scan {$T, 'Segment':2, 'TotalSegments':2} => Validation");
}

#[test]
fn the_filter_of_a_local_index_sees_the_fetched_item() {
    let items = "PutItem {$T, 'Item':{$1, 'g':{'S':'x'}, 'paid':{'BOOL':true}}};
        PutItem {$T, 'Item':{$2, 'g':{'S':'x'}, 'n':{'N':'7'}}}";

    for read in ["Scan {$T", "Query {$QUERY"] {
        for select in [
            "'Select':'ALL_ATTRIBUTES'",
            "'ProjectionExpression':'p, s, n, paid'",
        ] {
            let read = format!("{read}, 'IndexName':'local', {select}, 'FilterExpression'");
            run(&format!(
                "{items};
                {read}:'attribute_not_exists(paid)'}} => {{'Items':[{{$2, 'n':{{'N':'7'}}}}], 'Count':1, 'ScannedCount':2}};
                {read}:'attribute_exists(paid)'}} => {{'Items':[{{$1, 'paid':{{'BOOL':true}}}}], 'Count':1}}"
            ));
        }
    }
}

#[test]
fn no_name_of_an_attribute_has_a_meaning() {
    let odd = "'$serde_json::private::RawValue'";
    let attribute = format!("{odd}:{{'M':{{{odd}:{{'S':'1'}}}}}}");
    let item = format!("{{{attribute}, $1}}");
    let condition = format!(
        "'ConditionExpression':'#a <> :a', 'ExpressionAttributeNames':{{'#a':{odd}}},
        'ExpressionAttributeValues':{{':a':{{'M':{{{odd}:{{'S':'1'}}}}}}}}, 'ReturnValuesOnConditionCheckFailure':'ALL_OLD'"
    );

    run(&format!(
        "PutItem {{$T, 'Item':{item}}};
        BatchWriteItem {{'RequestItems':{{'tab':[{{'PutRequest':{{'Item':{item}}}}}]}}}};
        TransactWriteItems {{'TransactItems':[{{'Put':{{$T, 'Item':{item}}}}}]}};
        GetItem {{$T, 'Key':{{$1}}}} => {{'Item':{item}}};
        BatchGetItem {{'RequestItems':{{'tab':{{'Keys':[{{$1}}]}}}}}} => {{'Responses':{{'tab':[{item}]}}}};
        TransactGetItems {{'TransactItems':[{{'Get':{{$T, 'Key':{{$1}}}}}}]}} => {{'Responses':[{{'Item':{item}}}]}};
        ExecuteStatement {{'Statement':'SELECT * FROM tab'}} => {{'Items':[{item}]}};
        DeleteItem {{$T, 'Key':{{$1}}, {condition}}} => ConditionalCheckFailed"
    ));
}

#[test]
fn pages_and_segments_have_each_item_once() {
    let keyspace = &mut Keyspace::new(4);
    keyspace.run(&put_batch(25));
    let query = "'IndexName':'global', 'KeyConditionExpression':'g = :g', 'ExpressionAttributeValues':{':g':{'S':'x'}}";
    let all = all_pages(keyspace, "Query", query);
    assert_eq!(all.len(), 25);
    let backward = all_pages(
        keyspace,
        "Query",
        &format!("{query}, 'ScanIndexForward':false"),
    );
    assert!(backward.iter().rev().eq(&all));
    for index in ["null", "'global'", "'local'"] {
        let segment = |it| format!("'IndexName':{index}, 'Segment':{it}, 'TotalSegments':3");
        let mut items =
            Vec::from_iter((0..3).flat_map(|it| all_pages(keyspace, "Scan", &segment(it))));
        items.sort_by_key(Json::to_string);
        assert_eq!(items, all);
    }
}

#[test]
fn a_failed_partition_fails_pages_and_leaves_batches_unprocessed() {
    let mut keyspace = Keyspace::new(4);
    keyspace.down = Some(2);
    keyspace.run("Scan {$T, 'IndexName':'global'} => ServiceUnavailable");
    let written = keyspace.answer(&put_batch(25));
    let keys = list("{'p':{'S':'#'}, 's':{'N':'1'}}", 25);
    let first =
        keyspace.answer(&"BatchGetItem {'RequestItems':{'tab':{'Keys':[@]}}}".replace('@', &keys));
    keyspace.down = None;
    let (items, keys) = (&written["UnprocessedItems"], &first["UnprocessedKeys"]);
    keyspace.run(&format!(
        "BatchWriteItem {{'RequestItems':{items}}} => {{'UnprocessedItems':{{}}}}"
    ));
    let second = keyspace.answer(&format!("BatchGetItem {{'RequestItems':{keys}}}"));
    let count = |response: &Json| response["Responses"]["tab"].as_array().unwrap().len();
    assert_eq!(count(&first) + count(&second), 25);
}

#[test]
fn a_retry_without_a_leader_leaves_the_outcome_unknown() {
    let mut keyspace = Keyspace::new(1);
    keyspace.down = Some(0);
    keyspace.run("UpdateItem {$ADD} => ServiceUnavailable");
    keyspace.is_retry = true;
    keyspace.run(
        "UpdateItem {$ADD} => InternalServerError; GetItem {$T, 'Key':{$1}} => ServiceUnavailable",
    );
}

#[test]
fn a_transaction_reads_a_limited_amount() {
    let (mut keyspace, key) = (Keyspace::new(1), "'p':{'S':'a'}, 's':{'N':'#'}");
    for number in 0..22 {
        let (key, text) = (key.replace('#', &number.to_string()), "x".repeat(400_000));
        keyspace.run(&format!(
            "PutItem {{$T, 'Item':{{{key}, 'v':{{'S':'{text}'}}}}}}"
        ));
    }
    let check = "{'ConditionCheck':{$T, 'Key':{@}, 'ConditionExpression':'attribute_exists(v)'}}";
    let checks = list(&check.replace('@', key), 22);
    keyspace
        .run(&"TransactWriteItems {'TransactItems':[@]} => Validation size".replace('@', &checks));
}

#[test]
fn a_transaction_takes_4_mib_in_which_each_key_counts_once() {
    for (item_bytes, expected) in [(41_900, "{}"), (42_000, "ValidationException 4 MB")] {
        let text = "x".repeat(item_bytes - 2_048);
        let put = |number| {
            format!(
                "{{'Put':{{$T, 'Item':{{'p':{{'S':'{number:02048}'}}, 's':{{'N':'1'}}, 'v':{{'S':'{text}'}}}}}}}}"
            )
        };

        let puts = Vec::from_iter((0..100).map(put)).join(",");
        run(&format!(
            "TransactWriteItems {{'TransactItems':[{puts}]}} => {expected}"
        ));
    }
}

#[test]
fn a_token_is_taken_in_all_partitions_once_its_transaction_succeeds() {
    let transaction = |key, function| {
        format!(
        "TransactWriteItems {{'ClientRequestToken':'t', 'TransactItems':[{{'Put':{{$T, 'Item':{{'p':{{'S':'{key}'}}, 's':{{'N':'1'}}}},
            'ConditionExpression':'{function}(p)'}}}}]}}")
    };
    let mut keyspace = Keyspace::new(16);
    keyspace.run(&(transaction(99, "attribute_exists") + " => TransactionCanceled"));

    keyspace.wait_minutes(9);
    keyspace.run(&transaction(0, "attribute_not_exists"));

    // By now, the claim of the failed transaction would have expired.
    keyspace.wait_minutes(2);
    for key in 1..20 {
        keyspace.sweep();
        keyspace
            .run(&(transaction(key, "attribute_not_exists") + " => IdempotentParameterMismatch"));
    }

    keyspace.run(&transaction(0, "attribute_not_exists"));
    keyspace.run("Scan {$T} => {'Count':1}");
}
