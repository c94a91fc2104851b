//! A region whose replica `DeleteTable` has removed.

use futures_util::FutureExt as _;
use serde_json::json;

use crate::{Attempt, Coordinator, Description};

use super::keyspace::Keyspace;

const ADD_EU: &str = "UpdateTable {$T, 'ReplicaUpdates':[{'Create':{'RegionName':'eu-1'}}]}";

/// Each kind of call that names the table.
const CALLS: [&str; 17] = [
    "DescribeTable {$T}",
    "DescribeTimeToLive {$T}",
    "ListTagsOfResource {'ResourceArn':$ARN}",
    "GetItem {$T, 'Key':{$1}}",
    "BatchGetItem {'RequestItems':{'tab':{'Keys':[{$1}]}}}",
    "TransactGetItems {'TransactItems':[{'Get':{$T, 'Key':{$1}}}]}",
    "Query {$QUERY}",
    "Scan {$T}",
    "PutItem {$T, 'Item':{$2}}",
    "UpdateItem {$ADD}",
    "BatchWriteItem {'RequestItems':{'tab':[{'PutRequest':{'Item':{$2}}}]}}",
    "TransactWriteItems {'TransactItems':[{'Put':{$T, 'Item':{$2}}}]}",
    "DeleteItem {$T, 'Key':{$2}}",
    "UpdateTable {$T, $BILLING}",
    "UpdateTimeToLive {$T, 'TimeToLiveSpecification':{'AttributeName':'t', 'Enabled':true}}",
    "TagResource {'ResourceArn':$ARN, 'Tags':[{'Key':'k', 'Value':'v'}]}",
    "ListStreams {$T}",
];

impl Keyspace {
    #[track_caller]
    fn run_in(&mut self, region: &'static str, script: &str) {
        self.client_region = region;
        self.run(script);
    }

    /// Adds a replica in `eu` to a table, and deletes it there.
    fn add_and_delete(&mut self, table: &str) {
        let named = |script: &str| script.replace("$T", &format!("'TableName':'{table}'"));
        self.run_in("us-1", &named(ADD_EU));
        self.run_in("eu-1", &named("DeleteTable {$T}"));
    }

    fn create(&mut self, table: &str) {
        let stream = "'StreamSpecification':{'StreamEnabled':true, 'StreamViewType':'KEYS_ONLY'}";
        let key = "'KeySchema':[$HASH], 'AttributeDefinitions':[{'AttributeName':'p','AttributeType':'S'}]";
        let call = format!("CreateTable {{'TableName':'{table}', {key}, $BILLING, {stream}}}");
        self.run_in("us-1", &call);
    }
}

#[test]
fn no_call_of_that_region_finds_the_table_and_all_of_the_others_do() {
    let mut keyspace = Keyspace::new(3);
    keyspace.run("PutItem {$T, 'Item':{$1}}");
    keyspace.add_and_delete("tab");

    for call in CALLS {
        keyspace.run_in("eu-1", &format!("{call} => ResourceNotFound"));
    }
    keyspace.run("DescribeContinuousBackups {$T} => TableNotFound");
    assert_eq!(keyspace.answer("ListTables {}")["TableNames"], json!([]));

    keyspace.run_in("us-1", "Scan {$T} => {'Count':1, 'Items':[{$1, 'n':null}]}");
    keyspace.run("ListTables {} => {'TableNames':['tab']}");
    keyspace.run(&CALLS.join(";"));
}

#[test]
fn create_table_names_the_regions_that_still_have_it() {
    let mut keyspace = Keyspace::new(1);
    keyspace.regions = Some(&["us", "eu", "ap"]);
    keyspace.create("new");
    keyspace.add_and_delete("new");

    let answer = keyspace.answer("CreateTable {$NEW, $BILLING}").to_string();
    assert!(answer.contains("ResourceInUseException"), "{answer}");
    assert!(answer.contains("still have it: us, ap."), "{answer}");

    keyspace.run_in("us-1", "DeleteTable {'TableName':'new'}");
    keyspace.run_in(
        "eu-1",
        "CreateTable {$NEW, $BILLING}; Scan {'TableName':'new'}",
    );
}

#[test]
fn a_node_with_an_outdated_cache_follows_the_deletion_and_the_return_of_the_replica() {
    let mut keyspace = Keyspace::new(3);
    keyspace.run(ADD_EU);
    let through_another_node = |keyspace: &mut Keyspace, region, script| {
        let own = std::mem::take(&mut keyspace.cache);
        keyspace.run_in(region, script);
        keyspace.cache = own;
    };

    through_another_node(&mut keyspace, "eu-1", "DeleteTable {$T}");
    keyspace.run("PutItem {$T, 'Item':{$2}} => ResourceNotFound");

    through_another_node(&mut keyspace, "us-1", "PutItem {$T, 'Item':{$1}}");
    through_another_node(&mut keyspace, "us-1", ADD_EU);
    keyspace.run_in("eu-1", "Scan {$T} => {'Count':1, 'Items':[{$1}]}");
    keyspace.run(&CALLS.join(";"));
}

#[test]
fn its_readers_lose_the_stream_and_go_on_if_the_replica_returns() {
    let mut keyspace = Keyspace::new(1);
    let arn = keyspace.enable("KEYS_ONLY");
    let iterator = keyspace.iterator(&arn, "TRIM_HORIZON", None);
    let describe = format!("DescribeStream {{'StreamArn':{arn}}}");
    let shard = keyspace.answer(&describe)["StreamDescription"]["Shards"][0]["ShardId"].take();
    let begin = json!({"StreamArn": arn, "ShardId": shard, "ShardIteratorType": "LATEST"});
    let read = format!("GetRecords {{'ShardIterator':{iterator}}}");

    keyspace.add_and_delete("tab");
    for call in [&describe, &format!("GetShardIterator {begin}"), &read] {
        keyspace.run(&format!("{call} => ResourceNotFound"));
    }

    keyspace.run_in("us-1", &format!("PutItem {{$T, 'Item':{{$1}}}}; {ADD_EU}"));
    let inserted = "{'Records':[{'eventName':'INSERT'}]}";
    keyspace.run_in("eu-1", &format!("{read} => {inserted}"));
}

#[test]
fn hidden_tables_and_streams_take_no_place_in_a_page() {
    let mut keyspace = Keyspace::new(1);
    for table in ["aaa", "bbb", "ccc", "ddd", "eee", "fff", "ggg"] {
        keyspace.create(table);
    }
    for table in ["aaa", "bbb", "ccc", "eee", "ggg", "tab"] {
        keyspace.add_and_delete(table);
    }

    assert_eq!(
        keyspace.answer("ListTables {'Limit':1}"),
        json!({"TableNames": ["ddd"], "LastEvaluatedTableName": "ddd"})
    );
    assert_eq!(
        keyspace.answer("ListTables {'Limit':1, 'ExclusiveStartTableName':'ddd'}"),
        json!({"TableNames": ["fff"]})
    );

    let first = keyspace.answer("ListStreams {'Limit':1}");
    assert_eq!(first["Streams"][0]["TableName"], "ddd");

    let last = &first["LastEvaluatedStreamArn"];
    keyspace.run(&format!(
        "ListStreams {{'Limit':1, 'ExclusiveStartStreamArn':{last}}}
            => {{'Streams':[{{'TableName':'fff'}}], 'LastEvaluatedStreamArn':null}}"
    ));
}

#[test]
fn the_commands_of_sterna_still_find_it() {
    let mut keyspace = Keyspace::new(1);
    keyspace.add_and_delete("tab");

    for call in CALLS {
        keyspace.run(&call.replacen('{', "{'SternaAllRegions':true, ", 1));
    }
    keyspace.run("ListTables {'SternaAllRegions':true} => {'TableNames':['tab']}");
}

/// A restore into another keyspace has the same effect as the removal of a region.
#[test]
fn a_region_finds_the_table_again_if_no_other_one_has_it() {
    let mut keyspace = Keyspace::new(1);
    keyspace.add_and_delete("tab");

    keyspace.regions = Some(&["eu"]);
    keyspace.run("Scan {$T}; ListTables {} => {'TableNames':['tab']}; DeleteTable {$T}");
    keyspace.run_in(
        "us-1",
        "Scan {$T, 'SternaAllRegions':true} => ResourceNotFound",
    );
}

#[test]
fn a_retry_of_the_deletion_succeeds_and_another_call_does_not() {
    let mut keyspace = Keyspace::new(1);
    keyspace.add_and_delete("tab");

    keyspace.request -= 1;
    keyspace.run("DeleteTable {$T}; DeleteTable {$T} => ResourceNotFound already");
}

#[test]
fn a_replica_that_an_earlier_release_has_deleted_is_served_until_it_is_deleted_again() {
    let mut keyspace = Keyspace::new(1);
    let attempt = Attempt {
        request: u128::MAX,
        is_retry: false,
    };
    let as_released = |table: Option<Description>| {
        let mut table = table.unwrap();
        let deleted = json!({"eu": true});
        table.settings.insert("DeletedReplicas".to_owned(), deleted);
        Ok(table)
    };
    Coordinator::new(&keyspace, &keyspace.cache, attempt)
        .define("tab", &as_released)
        .now_or_never()
        .unwrap()
        .unwrap();

    keyspace.run_in("eu-1", &CALLS.join(";"));
    keyspace.run(
        "DeleteTable {$T} => ResourceNotFound already; DescribeTable {$T} => ResourceNotFound",
    );
    keyspace.run_in("us-1", "DescribeTable {$T}");
}
