//! DynamoDB's sizes, and what large items cost.

use std::sync::atomic::Ordering;

use crate::parameters::Json;

use super::keyspace::Keyspace;

#[test]
fn a_page_of_an_index_counts_only_what_that_projects() {
    let mut keyspace = Keyspace::new(4);
    for number in 0..100 {
        keyspace.put_large(
            &format!("'p':{{'S':'a'}}, 's':{{'N':'{number}'}}, 'g':{{'S':'x'}}"),
            50_000,
        );
    }

    keyspace.run(
        "Query {$QUERY, 'IndexName':'local', 'ReturnConsumedCapacity':'TOTAL'}
                => {'Count':100, 'LastEvaluatedKey':null, 'ConsumedCapacity':{'CapacityUnits':0.5}};
            Scan {$T, 'IndexName':'global'} => {'Count':100};
            Query {$QUERY, 'IndexName':'local', 'Select':'ALL_ATTRIBUTES'} => {'Count':21}",
    );
}

#[test]
fn a_transaction_counts_its_values_and_not_their_json() {
    let transaction = |count| {
        // 150 kB in DynamoDB, and 1 MB as JSON.
        let list = vec!["{'BOOL':true}"; 75_000].join(",");
        let updates = (0..count).map(|number| format!(
            "{{'Update':{{$T, 'Key':{{'p':{{'S':'a'}}, 's':{{'N':'{number}'}}}}, 'UpdateExpression':'SET v = :v', 'ExpressionAttributeValues':{{':v':{{'L':[{list}]}}}}}}}}"));
        format!(
            "TransactWriteItems {{'TransactItems':[{}]}}",
            Vec::from_iter(updates).join(",")
        )
    };
    Keyspace::new(1).run(&transaction(10));
}

#[test]
fn the_capacity_of_a_write_counts_the_larger_item_and_the_indexes() {
    let mut keyspace = Keyspace::new(1);
    keyspace.put_large("$1", 5_000);

    let script = "PutItem {$T, 'Item':{$1, 'g':{'S':'x'}}, @} => {'ConsumedCapacity':{'CapacityUnits':7.0, 'Table':{'CapacityUnits':5.0}}};
        PutItem {$T, 'Item':{$1, 'g':{'S':'y'}}, @} => {'ConsumedCapacity':{'CapacityUnits':5.0}};
        UpdateItem {$ADD, @} => {'ConsumedCapacity':{'GlobalSecondaryIndexes':{'global':{'CapacityUnits':1.0}}, 'LocalSecondaryIndexes':null}};
        DeleteItem {$T, 'Key':{$1}, @} => {'ConsumedCapacity':{'CapacityUnits':3.0}}";
    keyspace.run(&script.replace('@', "'ReturnConsumedCapacity':'INDEXES'"));

    // Exactly 1 KiB, which its encoding exceeds.
    let text = "x".repeat(1_024 - 6);
    keyspace.run(&format!("PutItem {{$T, 'Item':{{$1, 'v':{{'S':'{text}'}}}}, 'ReturnConsumedCapacity':'TOTAL'}} => {{'ConsumedCapacity':{{'CapacityUnits':1.0}}}}"));
}

#[test]
fn a_short_page_fetches_only_its_own_large_items() {
    let mut keyspace = Keyspace::new(64);
    for number in 0..40 {
        keyspace.put_large(&format!("'p':{{'S':'{number}'}}, 's':{{'N':'1'}}"), 200_000);
    }

    for (limit, count, bytes_max) in [(1, 1, 220_000), (1_000, 6, 2_500_000)] {
        keyspace.answered_bytes.store(0, Ordering::Relaxed);
        keyspace.run(&format!(
            "Scan {{$T, 'Limit':{limit}, 'Select':'COUNT'}} => {{'Count':{count}}}"
        ));
        let bytes = keyspace.answered_bytes.load(Ordering::Relaxed);
        assert!(bytes < bytes_max, "{bytes} bytes for {count} items");
    }
}

#[test]
fn pages_with_withheld_items_have_each_item_once_and_in_order() {
    let mut keyspace = Keyspace::new(16);
    keyspace.run("UpdateTable {$T, 'GlobalSecondaryIndexUpdates':[{'Create':{'IndexName':'whole', 'Projection':{'ProjectionType':'ALL'},
        'KeySchema':[{'AttributeName':'g','KeyType':'HASH'}, {'AttributeName':'s','KeyType':'RANGE'}]}}]}");
    for number in 0..60 {
        let bytes = [10, 2_000, 10, 150_000][number % 4];
        keyspace.put_large(
            &format!("'p':{{'S':'{number}'}}, 's':{{'N':'{number}'}}, 'g':{{'S':'x'}}"),
            bytes,
        );
    }

    for (limit, is_forward) in [(3, true), (3, false), (50, true), (50, false)] {
        let mut found = Vec::new();
        let mut start = Json::Null;
        while found.is_empty() || !start.is_null() {
            let mut page = keyspace.answer(&format!(
                "Query {{$T, 'IndexName':'whole', 'KeyConditionExpression':'g = :g', 'ExpressionAttributeValues':{{':g':{{'S':'x'}}}},
                    'ProjectionExpression':'s', 'Limit':{limit}, 'ScanIndexForward':{is_forward}, 'ExclusiveStartKey':{start}}}"));
            found.extend(
                page["Items"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|it| it["s"]["N"].clone()),
            );
            start = page["LastEvaluatedKey"].take();
        }

        if !is_forward {
            found.reverse();
        }
        assert_eq!(found, Vec::from_iter((0..60).map(|it| it.to_string())));
    }
}

#[test]
fn large_replies_take_bounded_space_and_their_retries_count_once() {
    const UPDATE: &str = "UpdateItem {$ADD, 'ReturnValues':'ALL_NEW'}";
    const OTHER: &str = "UpdateItem {$T, 'Key':{$2}, 'AttributeUpdates':{'n':{'Action':'ADD', 'Value':{'N':'1'}}}, 'ReturnValues':'ALL_NEW'}";
    let mut keyspace = Keyspace::new(1);
    keyspace.run("TagResource {'ResourceArn':$ARN, 'Tags':[{'Key':'sterna:bounded-replies','Value':'true'}]}");
    keyspace.put_large("$1", 300_000);
    keyspace.put_large("$2", 300_000);

    let first = keyspace.request;
    keyspace.run(OTHER);
    for _ in 0..600 {
        keyspace.run(UPDATE);
    }
    assert!(keyspace.response_bytes() < 33 << 20);

    keyspace.is_retry = true;
    for (number, call, expected) in [
        (0, OTHER, "{'Attributes':{'n':{'N':'1'}}}"),
        (1, UPDATE, "InternalServerError done"),
        (550, UPDATE, "{'Attributes':{'n':{'N':'550'}}}"),
        (601, UPDATE, "{'Attributes':{'n':{'N':'601'}}}"),
    ] {
        keyspace.request = first + number;
        keyspace.run(&format!("{call} => {expected}"));
    }
}

#[test]
fn a_batch_that_asks_for_its_capacity_deletes_items_of_any_size() {
    let mut keyspace = Keyspace::new(1);
    let mut deletes = Vec::new();
    for number in 0..25 {
        let key = format!("'p':{{'S':'a'}}, 's':{{'N':'{number}'}}");
        keyspace.put_large(&key, 400_000);
        deletes.push(format!("{{'DeleteRequest':{{'Key':{{{key}}}}}}}"));
    }

    let script = "BatchWriteItem {'RequestItems':{'tab':[@]}, 'ReturnConsumedCapacity':'TOTAL'} => {'ConsumedCapacity':[{'CapacityUnits':9775.0}]}";
    keyspace.run(&script.replace('@', &deletes.join(",")));
}

#[test]
fn without_the_tag_a_late_retry_gets_its_large_item() {
    const UPDATE: &str = "UpdateItem {$ADD, 'ReturnValues':'ALL_NEW'}";
    let mut keyspace = Keyspace::new(1);
    keyspace.put_large("$1", 300_000);

    let first = keyspace.request;
    for _ in 0..130 {
        keyspace.run(UPDATE);
    }

    keyspace.request = first;
    keyspace.is_retry = true;
    assert_eq!(keyspace.answer(UPDATE)["Attributes"]["n"]["N"], "1");
}
