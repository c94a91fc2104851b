//! Changes of tables, and access to them.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use serde_json::json;
use sterna_core::Operation;
use sterna_core::evaluation::{Task, WriteAccess};
use sterna_core::tables::{Definition, TableTask};

use crate::parameters::Json;
use crate::{Attempt, Coordinator, Freshness, Partitions as _};

use super::keyspace::Keyspace;

const ADD_INDEX: &str = "UpdateTable {$T, 'AttributeDefinitions':[{'AttributeName':'n','AttributeType':'N'}],
    'GlobalSecondaryIndexUpdates':[{'Create':{'IndexName':'late', 'KeySchema':[{'AttributeName':'n','KeyType':'HASH'}],
        'Projection':{'ProjectionType':'ALL'}}}]}";

#[test]
fn tables_keep_their_settings_until_they_are_deleted() {
    Keyspace::new(4).run("CreateTable {$NEW, 'ProvisionedThroughput':{'ReadCapacityUnits':3,'WriteCapacityUnits':4}, 'DeletionProtectionEnabled':true};
        CreateTable {$NEW, $BILLING} => ResourceInUse;
        PutItem {'TableName':'new', 'Item':{$1}};
        DescribeTable {'TableName':'new'} => {'Table':{'ItemCount':1, 'ProvisionedThroughput':{'ReadCapacityUnits':3}}};
        ListTables {'Limit':1} => {'TableNames':['new'], 'LastEvaluatedTableName':'new'};
        ListTables {'Limit':1, 'ExclusiveStartTableName':'new'} => {'TableNames':['tab'], 'LastEvaluatedTableName':null};
        DeleteTable {'TableName':'new'} => Validation protected;
        UpdateTable {'TableName':'new', $BILLING, 'DeletionProtectionEnabled':false}
            => {'TableDescription':{'BillingModeSummary':{$BILLING}, 'ProvisionedThroughput':{'ReadCapacityUnits':0}}};
        DeleteTable {'TableName':'new'} => {'TableDescription':{'TableStatus':'DELETING'}};
        DescribeTable {'TableName':'new'} => {'message':'Requested resource not found: Table: new not found'};
        CreateTable {$NEW, $BILLING};
        Scan {'TableName':'new'} => {'Count':0}");
}

#[test]
fn tags_and_expiry_change_in_a_row() {
    Keyspace::new(1).run("TagResource {'ResourceArn':$ARN, 'Tags':[{'Key':'a','Value':''}, {'Key':'b','Value':'c'}]};
        DescribeTimeToLive {$T} => {'TimeToLiveDescription':{'TimeToLiveStatus':'DISABLED'}};
        UpdateTimeToLive {$T, 'TimeToLiveSpecification':{'AttributeName':'e', 'Enabled':true}};
        UpdateTimeToLive {$T, 'TimeToLiveSpecification':{'AttributeName':'e', 'Enabled':true}};
        UpdateTimeToLive {$T, 'TimeToLiveSpecification':{'AttributeName':'f', 'Enabled':false}} => Validation different;
        UntagResource {'ResourceArn':$ARN, 'TagKeys':['a']};
        DescribeTimeToLive {$T} => {'TimeToLiveDescription':{'AttributeName':'e'}};
        ListTagsOfResource {'ResourceArn':$ARN} => {'Tags':[{'Key':'b','Value':'c'}]}");
}

#[test]
fn a_description_has_a_size_limit() {
    let letters = "𝐀".repeat(126);
    let tags = (0..50).map(|it| format!("{{'Key':'{it}{letters}', 'Value':'{letters}{letters}'}}"));
    let script = "CreateTable {$NEW, $BILLING, 'Tags':[@]} => Validation 65536";
    Keyspace::new(1).run(&script.replace('@', &Vec::from_iter(tags).join(",")));
}

#[test]
fn refusals_say_what_to_use_instead() {
    Keyspace::new(1).run("CreateBackup {} => UnknownOperation `sterna backup`;
        CreateTable {$NEW, $BILLING, 'StreamSpecification':{'StreamEnabled':true}} => Validation StreamViewType;
        UpdateTable {$T, 'ReplicaUpdates':[{'Create':{'RegionName':'ap'}}]} => Validation `sterna keyspace set shop --regions us,eu,ap`;
        UpdateTable {$T, 'ReplicaUpdates':[{'Create':{'RegionName':'eu'}}], 'MultiRegionConsistency':'STRONG'} => Validation --strong;
        ListTables {} => {'TableNames':['tab']}");
}

#[test]
fn a_node_with_an_outdated_definition_begins_again() {
    for call in [
        "Scan {$T, 'IndexName':'late'} => {'Count':1}",
        "PutItem {$T, 'Item':{$2, 'n':{'S':'x'}}} => Validation mismatch",
        "UpdateItem {$ADD, 'ReturnValues':'ALL_NEW'} => {'Attributes':{'n':{'N':'2'}}}",
    ] {
        let mut keyspace = Keyspace::new(4);
        keyspace.run("UpdateItem {$ADD}");
        let outdated = std::mem::take(&mut keyspace.cache);
        keyspace.run(ADD_INDEX);
        keyspace.sweep();
        keyspace.cache = outdated;
        keyspace.run(call);
    }
}

#[test]
fn a_decided_change_succeeds_while_a_partition_is_down() {
    let mut keyspace = Keyspace::new(4);
    keyspace.down = Some(3);
    keyspace.run(ADD_INDEX);
    keyspace.run("UpdateTable {$T, 'GlobalSecondaryIndexUpdates':[{'Delete':{'IndexName':'global'}}]}
            => {'TableDescription':{'GlobalSecondaryIndexes':[{'IndexName':'late', 'IndexStatus':'CREATING'}]}};
        CreateTable {$NEW, $BILLING};
        DeleteTable {$T}");
}

#[test]
fn a_prefix_selects_tables() {
    let mut keyspace = Keyspace::new(1);
    keyspace.access.prefix = Some("ne".into());
    keyspace.run("CreateTable {$NEW, $BILLING};
        ListTables {} => {'TableNames':['new']};
        Scan {'TableName':$ARN} => AccessDenied;
        DeleteTable {$T} => AccessDenied;
        ListTagsOfResource {'ResourceArn':$ARN} => AccessDenied;
        BatchGetItem {'RequestItems':{'tab':{'Keys':[{$1}]}}} => AccessDenied;
        BatchWriteItem {'RequestItems':{'new':[{'PutRequest':{'Item':{$1}}}], 'tab':[{'PutRequest':{'Item':{$1}}}]}} => AccessDenied;
        TransactGetItems {'TransactItems':[{'Get':{$T, 'Key':{$1}}}]} => AccessDenied;
        TransactWriteItems {'TransactItems':[{'Update':{$ADD}}]} => AccessDenied;
        Scan {'TableName':'new'} => {'Count':0}");
}

#[test]
fn reads_and_writes_need_their_privileges() {
    let mut keyspace = Keyspace::new(1);
    keyspace.access.is_write_only = true;
    keyspace.run("UpdateItem {$ADD}; CreateTable {$NEW, $BILLING}; DescribeTable {$T};
        Scan {$T} => AccessDenied;
        UpdateItem {$ADD, 'ReturnValues':'ALL_OLD'} => AccessDenied;
        DeleteItem {$T, 'Key':{$1}, 'Expected':{'n':{'Exists':false}}} => AccessDenied;
        TransactWriteItems {'TransactItems':[{'Update':{$ADD, 'ConditionExpression':'n = s'}}]} => AccessDenied");

    keyspace.access.is_write_only = false;
    keyspace.access.writes = WriteAccess::None;
    keyspace.run("Scan {$T}; UpdateItem {$ADD} => AccessDenied; DeleteTable {$T} => AccessDenied");
}

fn definition(keyspace: &Keyspace) -> Definition {
    let attempt = Attempt {
        request: 99,
        is_retry: false,
    };
    let table = Coordinator::new(keyspace, &keyspace.cache, attempt)
        .table("tab")
        .now_or_never();
    table.unwrap().unwrap().definition.clone()
}

fn send(keyspace: &Keyspace, task: TableTask) {
    let operation = Operation::Task(0, Task::Table(task).into());
    keyspace
        .call(None, operation, Freshness::Consistent)
        .now_or_never()
        .unwrap();
}

#[test]
fn a_deciding_region_without_its_data_creates_the_same_table_again() {
    let (mut home, mut other) = (Keyspace::new(1), Keyspace::new(1));
    other.run("PutItem {$T, 'Item':{$1}}");
    home.run(ADD_INDEX);
    assert_eq!(definition(&home).table.version.generation, 1);
    send(&other, TableTask::Adopt(definition(&home)));
    other.run("Scan {$T} => {'Count':1}; Scan {$T, 'IndexName':'late'}");
}

#[test]
fn a_late_drop_respects_a_new_protection() {
    let mut keyspace = Keyspace::new(1);
    let late = TableTask::Drop(definition(&keyspace));
    keyspace.run("UpdateTable {$T, 'DeletionProtectionEnabled':true}");
    send(&keyspace, late);
    keyspace.run("DescribeTable {$T} => {'Table':{'TableStatus':'ACTIVE'}}");
}

#[test]
fn a_full_disk_allows_only_what_frees_space() {
    let mut keyspace = Keyspace::new(1);
    keyspace.fill_disk();
    keyspace.run(&format!("{ADD_INDEX} => ServiceUnavailable"));
    keyspace.run("PutItem {$T, 'Item':{$1}} => ServiceUnavailable; DeleteItem {$T, 'Key':{$1}}; DeleteTable {$T}");
}

#[test]
fn a_token_for_data_changes_no_table() {
    let mut keyspace = Keyspace::new(1);
    keyspace.access.writes = WriteAccess::Data;
    keyspace.run("UpdateItem {$ADD}; DeleteItem {$T, 'Key':{$1}}; DescribeTable {$T};
        UpdateTable {$T, 'DeletionProtectionEnabled':false} => AccessDenied;
        UpdateTimeToLive {$T, 'TimeToLiveSpecification':{'AttributeName':'n', 'Enabled':true}} => AccessDenied;
        UpdateContinuousBackups {$T} => AccessDenied;
        CreateTable {$NEW, $BILLING} => AccessDenied;
        DeleteTable {$T} => AccessDenied");
}

#[test]
fn a_table_shows_its_declared_replicas_each_with_its_own_recovery() {
    let recovery = |status| {
        format!(
            "DescribeContinuousBackups {{$T}} => {{'ContinuousBackupsDescription':{{'PointInTimeRecoveryDescription':{{'PointInTimeRecoveryStatus':'{status}'}}}}}}"
        )
    };
    let mut keyspace = Keyspace::new(1);
    keyspace.is_protected = true;
    keyspace.run("DescribeTable {$T} => {'Table':{'Replicas':null, 'SSEDescription':null}};
        UpdateContinuousBackups {$T, 'PointInTimeRecoverySpecification':{'PointInTimeRecoveryEnabled':true}};
        UpdateTable {$T, 'SSESpecification':{'Enabled':true, 'KMSMasterKeyId':'k'}} => {'TableDescription':{'SSEDescription':{'KMSMasterKeyArn':'k'}}};
        UpdateTable {$T, 'ReplicaUpdates':[{'Create':{'RegionName':'us'}}]} => Validation already;
        UpdateTable {$T, 'ReplicaUpdates':[{'Create':{'RegionName':'eu-1'}}]}
            => {'TableDescription':{'Replicas':[{'RegionName':'eu-1', 'ReplicaStatus':'ACTIVE', 'Settings':null}]}}");

    keyspace.client_region = "eu-1";
    keyspace.run("DescribeTable {$T} => {'Table':{'Replicas':[{'RegionName':'us'}]}};
        UpdateContinuousBackups {$T, 'PointInTimeRecoverySpecification':{'PointInTimeRecoveryEnabled':false}}");
    keyspace.run(&recovery("DISABLED"));

    keyspace.client_region = "";
    keyspace.run(&recovery("ENABLED"));
    keyspace.run("UpdateTable {$T, 'ReplicaUpdates':[{'Delete':{'RegionName':'eu-1'}}], 'SSESpecification':{'Enabled':false}}
        => {'TableDescription':{'Replicas':null, 'SSEDescription':null}}");
}

#[test]
fn encryption_and_recovery_are_refused_and_hidden_while_they_do_not_exist() {
    let encrypt = "'SSESpecification':{'Enabled':true}";
    let replicate = "'ReplicaUpdates':[{'Create':{'RegionName':'eu', 'KMSMasterKeyId':'k'}}]";
    let recover = "'PointInTimeRecoverySpecification':{'PointInTimeRecoveryEnabled':true}";

    let mut keyspace = Keyspace::new(1);
    keyspace.run(&format!(
        "CreateTable {{$NEW, $BILLING, {encrypt}}} => Validation encrypted_volumes;
        UpdateTable {{$T, {encrypt}}} => Validation encrypted_volumes;
        UpdateTable {{$T, {replicate}}} => Validation encrypted_volumes;
        UpdateContinuousBackups {{$T, {recover}}} => Validation --follow"
    ));

    keyspace.is_protected = true;
    keyspace.run(&format!(
        "CreateTable {{$NEW, $BILLING, {encrypt}}};
        UpdateTable {{$T, {encrypt}, {replicate}}};
        UpdateContinuousBackups {{$T, {recover}}}"
    ));

    keyspace.is_protected = false;
    keyspace.run(&format!(
        "CreateTable {{$NEW, $BILLING, {encrypt}}} => ResourceInUse"
    ));
    keyspace.run("UpdateItem {$ADD};
        UpdateTable {$T, 'DeletionProtectionEnabled':true}
            => {'TableDescription':{'SSEDescription':null, 'Replicas':[{'RegionName':'eu', 'KMSMasterKeyId':null}]}};
        DescribeContinuousBackups {$T} => {'ContinuousBackupsDescription':
            {'ContinuousBackupsStatus':'DISABLED', 'PointInTimeRecoveryDescription':{'PointInTimeRecoveryStatus':'DISABLED'}}};
        UpdateTable {$T, 'SSESpecification':{'Enabled':false}};
        UpdateContinuousBackups {$T, 'PointInTimeRecoverySpecification':{'PointInTimeRecoveryEnabled':false}}");
}

#[test]
fn the_recovery_of_a_missing_table_gets_table_not_found() {
    Keyspace::new(1).run("DescribeContinuousBackups {'TableName':'missing'} => TableNotFound;
        UpdateContinuousBackups {'TableName':'missing', 'PointInTimeRecoverySpecification':{'PointInTimeRecoveryEnabled':true}} => TableNotFound");
}

#[test]
fn a_region_that_was_added_deletes_only_its_replica() {
    for (region, parameters) in [("us-1", ""), ("eu-1", ", 'SternaAllRegions':true")] {
        let mut keyspace = Keyspace::new(1);
        keyspace.run("PutItem {$T, 'Item':{$1}}; UpdateTable {$T, 'ReplicaUpdates':[{'Create':{'RegionName':'eu-1'}}]}");

        keyspace.client_region = "eu-1";
        keyspace.run("DeleteTable {$T}; DeleteTable {$T} => ResourceNotFound already");
        keyspace.client_region = "us-1";
        keyspace.run("DescribeTable {$T} => {'Table':{'Replicas':null}}; Scan {$T} => {'Count':1}");

        keyspace.client_region = region;
        keyspace.run(&format!(
            "DeleteTable {{$T{parameters}}}; Scan {{$T}} => ResourceNotFound"
        ));
    }
}

/// Programs for the last release remove the replicas first, and then delete the table in any region.
#[test]
fn a_region_that_replica_updates_has_removed_deletes_the_table() {
    let mut keyspace = Keyspace::new(1);
    keyspace.run(
        "UpdateTable {$T, 'ReplicaUpdates':[{'Create':{'RegionName':'eu-1'}}]};
        UpdateTable {$T, 'ReplicaUpdates':[{'Delete':{'RegionName':'eu-1'}}]}",
    );

    keyspace.client_region = "eu-1";
    keyspace.run("DeleteTable {$T}; Scan {$T} => ResourceNotFound");
}

#[test]
fn the_arn_of_a_table_spells_the_region_as_the_client_does() {
    let mut keyspace = Keyspace::new(1);
    for (signed, named) in [
        ("us-1", "us-1"),
        ("eu-2", "eu-2"),
        ("local", "us"),
        ("", "us"),
    ] {
        keyspace.client_region = signed;
        let arn = keyspace.answer("DescribeTable {$T}")["Table"]["TableArn"].take();
        assert_eq!(arn.as_str().unwrap().split(':').nth(3), Some(named));
    }
}

/// The call that adds the index `multi` to `tab`. Its key is written like `a:HASH b:RANGE`, and its new attributes are strings.
fn add_multi_attribute_index(key: &str) -> String {
    let elements = Vec::from_iter(key.split(' ').map(|it| it.split_once(':').unwrap()));
    let names = BTreeSet::from_iter(elements.iter().map(|(name, _)| *name));

    let definitions = names
        .iter()
        .filter(|name| **name != "s")
        .map(|name| json!({"AttributeName": name, "AttributeType": "S"}));
    let schema = elements
        .iter()
        .map(|(name, role)| json!({"AttributeName": name, "KeyType": role}));

    let index = json!({"IndexName": "multi", "KeySchema": Vec::from_iter(schema), "Projection": {"ProjectionType": "KEYS_ONLY"}});
    let request = json!({
        "TableName": "tab",
        "AttributeDefinitions": Vec::from_iter(definitions),
        "GlobalSecondaryIndexUpdates": [{"Create": index}],
    });
    format!("UpdateTable {request}")
}

/// A query on `multi`. A placeholder such as `:x` stands for the string `x`, and `:2` for the number.
fn multi_attribute_query(condition: &str) -> Json {
    let mut values = json!({});
    for rest in condition.split(':').skip(1) {
        let text = rest.split([' ', ')']).next().unwrap();
        let kind = text.parse::<u8>().map_or("S", |_| "N");
        values[format!(":{text}")] = json!({kind: text});
    }
    json!({"TableName": "tab", "IndexName": "multi", "KeyConditionExpression": condition, "ExpressionAttributeValues": values})
}

/// The values of `p` that a query finds, with a page for each item.
fn paged_ids(keyspace: &mut Keyspace, mut query: Json) -> Vec<String> {
    let mut ids = Vec::new();
    query["Limit"] = json!(1);
    loop {
        let mut page = keyspace.answer(&format!("Query {query}"));
        let items = page["Items"].as_array().unwrap_or_else(|| panic!("{page}"));
        ids.extend(
            items
                .iter()
                .map(|it| it["p"]["S"].as_str().unwrap().to_owned()),
        );

        if page["LastEvaluatedKey"].is_null() {
            return ids;
        }
        query["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
    }
}

#[test]
fn a_global_index_takes_four_attributes_in_each_part_of_its_key() {
    let mut keyspace = Keyspace::new(1);
    for (key, words) in [
        ("a:HASH b:HASH c:HASH d:HASH e:HASH", "maximum HASH 4"),
        (
            "a:HASH b:RANGE c:RANGE d:RANGE e:RANGE f:RANGE",
            "maximum RANGE 4",
        ),
        ("a:HASH b:RANGE c:HASH", "must precede"),
        ("a:RANGE b:RANGE", "must have HASH"),
        ("a:HASH a:HASH", "same name"),
        ("a:HASH b:RANGE b:RANGE", "same name"),
    ] {
        let call = add_multi_attribute_index(key);
        keyspace.run(&format!("{call} => Validation {words}"));
    }

    let key = "d:HASH c:HASH b:HASH a:HASH s:RANGE e:RANGE p:RANGE f:RANGE";
    keyspace.run(&add_multi_attribute_index(key));

    let table = keyspace.answer("DescribeTable {$T}")["Table"].take();
    let schema = table["GlobalSecondaryIndexes"][1]["KeySchema"].as_array();
    let elements = schema
        .unwrap()
        .iter()
        .map(|it| format!("{}:{}", it["AttributeName"], it["KeyType"]));
    assert_eq!(Vec::from_iter(elements).join(" ").replace('"', ""), key);
}

#[test]
fn tables_and_local_indexes_have_no_multi_attribute_keys() {
    let (a, b) = (
        "{'AttributeName':'a','KeyType':'RANGE'}",
        "{'AttributeName':'b','KeyType':'RANGE'}",
    );
    let definitions = ["p", "a", "b"].map(|it| json!({"AttributeName": it, "AttributeType": "S"}));
    let create = format!(
        "CreateTable {{'TableName':'new', $BILLING, 'AttributeDefinitions':{}",
        json!(definitions)
    );

    Keyspace::new(1).run(&format!(
        "{create}, 'KeySchema':[$HASH, {a}, {b}]}} => Validation Only global;
        {create}, 'KeySchema':[$HASH, {{'AttributeName':'a','KeyType':'HASH'}}]}} => Validation Only global;
        {create}, 'KeySchema':[$HASH, {a}],
            'LocalSecondaryIndexes':[{{'IndexName':'local', 'KeySchema':[$HASH, {a}, {b}], 'Projection':{{'ProjectionType':'ALL'}}}}]}}
            => Validation only global"
    ));
}

#[test]
fn a_query_narrows_a_multi_attribute_key_from_left_to_right() {
    let mut keyspace = Keyspace::new(4);
    for (id, a, b, s, c) in [
        ("3", "x", "yz", "10", "m"),
        ("2", "x", "yz", "2", "nn"),
        ("1", "x", "yz", "2", "n"),
        ("0", "x", "yz", "2", "m"),
        ("joined-alike", "xy", "z", "2", "m"),
    ] {
        let item =
            json!({"p": {"S": id}, "a": {"S": a}, "b": {"S": b}, "s": {"N": s}, "c": {"S": c}});
        keyspace.run(&format!("PutItem {{$T, 'Item':{item}}}"));
    }
    keyspace.run("PutItem {$T, 'Item':{$2, 'a':{'S':'x'}, 'b':{'S':'yz'}}}");

    keyspace.run(&add_multi_attribute_index("a:HASH b:HASH s:RANGE c:RANGE"));
    keyspace.sweep();

    for (condition, expected) in [
        ("a = :x AND b = :yz", "0123"),
        ("a = :x AND b = :yz AND s = :2", "012"),
        ("a = :x AND b = :yz AND s > :2", "3"),
        ("a = :x AND b = :yz AND s <= :2", "012"),
        ("c = :n AND s = :2 AND b = :yz AND a = :x", "1"),
        ("a = :x AND b = :yz AND s = :2 AND c > :m", "12"),
        ("a = :x AND b = :yz AND s = :10 AND c < :z", "3"),
        ("a = :x AND b = :yz AND s = :2 AND begins_with(c, :n)", "12"),
        (
            "a = :x AND b = :yz AND s = :2 AND c BETWEEN :a AND :n",
            "01",
        ),
        ("a = :x AND b = :y", ""),
    ] {
        let mut query = multi_attribute_query(condition);
        let mut ids = paged_ids(&mut keyspace, query.clone());
        assert_eq!(ids.concat(), expected, "{condition}");

        query["ScanIndexForward"] = json!(false);
        ids.reverse();
        assert_eq!(paged_ids(&mut keyspace, query), ids, "{condition}");
    }

    for (condition, words) in [
        ("a = :x", "HASH key attributes b must"),
        ("a > :x AND s = :2", "HASH key attributes a, b must"),
        (
            "a = :x AND b = :y AND c = :m",
            "RANGE key attributes s must",
        ),
        (
            "a = :x AND b = :y AND s > :2 AND c = :m",
            "RANGE key attributes s must",
        ),
        (
            "a = :x AND b = :y AND s > :2 AND q = :m",
            "missed key schema element: c",
        ),
        (
            "a = :x AND b = :y AND s = :2 AND c = :m AND q = :m",
            "not supported",
        ),
        ("a = :x AND b = :y AND s = :m AND c = :m", "type"),
    ] {
        let refusal = keyspace.answer(&format!("Query {}", multi_attribute_query(condition)));
        assert!(
            refusal.to_string().contains(words),
            "{condition}: {refusal}"
        );
    }
}

#[test]
fn a_query_that_fixes_the_partition_key_of_the_table_needs_only_one_partition() {
    let mut keyspace = Keyspace::new(4);
    keyspace.run(&add_multi_attribute_index("a:HASH p:HASH"));
    keyspace.run("PutItem {$T, 'Item':{$1, 'a':{'S':'x'}}}");
    keyspace.sweep();

    let query = format!("Query {}", multi_attribute_query("a = :x AND p = :a"));
    let answered = (0..4).filter(|partition| {
        keyspace.down = Some(*partition);
        keyspace.answer(&query)["Count"] == 1
    });
    assert_eq!(answered.count(), 3);
}

#[test]
fn the_attributes_in_a_part_of_a_key_share_its_size_limit() {
    let put = |id: &str, [a, b, c]: [usize; 3]| {
        let text = |length| json!({"S": "x".repeat(length)});
        let item =
            json!({"p": {"S": id}, "s": {"N": "1"}, "a": text(a), "b": text(b), "c": text(c)});
        format!("PutItem {{$T, 'Item':{item}}}")
    };
    let set = |id: &str, name: &str, value: &str| {
        format!(
            "UpdateItem {{$T, 'Key':{{'p':{{'S':'{id}'}}, 's':{{'N':'1'}}}}, 'UpdateExpression':'SET {name} = :v',
                'ExpressionAttributeValues':{{':v':{{'S':'{value}'}}}}}}"
        )
    };
    let indexed = |count: u8| format!("Scan {{$T, 'IndexName':'multi'}} => {{'Count':{count}}}");

    let mut keyspace = Keyspace::new(1);
    keyspace.run(&put("older", [2_000, 49, 1]));
    keyspace.run(&add_multi_attribute_index("a:HASH b:HASH s:RANGE c:RANGE"));
    keyspace.sweep();
    keyspace.run(&indexed(0));

    // The number 1 counts two bytes.
    let script = [
        put("full", [2_047, 1, 1_022]),
        put("long", [2_047, 2, 1]) + " => Validation a, b 2048",
        put("long", [1, 1, 1_023]) + " => Validation s, c 1024",
        set("full", "b", "yy") + " => Validation 2048",
        set("older", "c", "y"),
        indexed(1),
        set("older", "b", "y"),
        indexed(2),
    ];
    keyspace.run(&script.join(";"));

    let long = "x".repeat(2_047);
    let mut query = multi_attribute_query("a = :x AND b = :y");
    query["ExpressionAttributeValues"] = json!({":x": {"S": long}, ":y": {"S": "x"}});
    assert_eq!(paged_ids(&mut keyspace, query.clone()), ["full"]);

    query["ExpressionAttributeValues"][":y"] = json!({"S": "xx"});
    keyspace.run(&format!("Query {query} => Validation 2048"));
}
