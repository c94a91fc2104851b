//! Streams, as their readers see them.

use serde_json::json;

use crate::parameters::Json;

use super::keyspace::Keyspace;

const DISABLE: &str = "UpdateTable {$T, 'StreamSpecification':{'StreamEnabled':false}}";

impl Keyspace {
    /// Returns the ARN.
    pub(super) fn enable(&mut self, view: &str) -> Json {
        let call = format!(
            "UpdateTable {{$T, 'StreamSpecification':{{'StreamEnabled':true, 'StreamViewType':'{view}'}}}}"
        );
        self.answer(&call)["TableDescription"]["LatestStreamArn"].take()
    }

    fn shards(&mut self, arn: &Json) -> Json {
        self.answer(&format!("DescribeStream {{'StreamArn':{arn}}}"))["StreamDescription"]["Shards"]
            .take()
    }

    /// An iterator in the first shard.
    pub(super) fn iterator(&mut self, arn: &Json, kind: &str, number: Option<&Json>) -> Json {
        let request = json!({"StreamArn": arn, "ShardId": self.shards(arn)[0]["ShardId"], "ShardIteratorType": kind, "SequenceNumber": number});
        let mut answer = self.answer(&format!("GetShardIterator {request}"));
        answer
            .get_mut("ShardIterator")
            .map(Json::take)
            .unwrap_or(answer)
    }

    #[track_caller]
    fn expect_records(&mut self, iterator: &Json, expected: &str) -> Json {
        let call = format!("GetRecords {{'ShardIterator':{iterator}}}");
        self.run(&format!("{call} => {expected}"));
        self.answer(&call)
    }
}

#[test]
fn each_view_has_its_images_of_the_writes_that_change_an_item() {
    let image = |n| format!("{{$1, 'n':{{'N':'{n}'}}}}");
    for (view, old, new) in [
        ("KEYS_ONLY", "null".to_owned(), "null".to_owned()),
        ("OLD_IMAGE", image(1), "null".to_owned()),
        ("NEW_IMAGE", "null".to_owned(), image(2)),
        ("NEW_AND_OLD_IMAGES", image(1), image(2)),
    ] {
        let mut keyspace = Keyspace::new(1);
        let arn = keyspace.enable(view);
        keyspace.run(
            "UpdateItem {$ADD}; UpdateItem {$ADD}; PutItem {$T, 'Item':{$1, 'n':{'N':'2'}}};
            DeleteItem {$T, 'Key':{$1}}; DeleteItem {$T, 'Key':{$1}}",
        );

        let start = keyspace.iterator(&arn, "TRIM_HORIZON", None);
        let modify = format!(
            "{{'eventName':'MODIFY', 'dynamodb':{{'Keys':{{$1}}, 'OldImage':{old}, 'NewImage':{new}}}}}"
        );
        keyspace.expect_records(&start, &format!("{{'Records':[{{'eventName':'INSERT'}}, {modify}, {{'eventName':'REMOVE', 'userIdentity':null}}]}}"));
    }
}

#[test]
fn an_expiry_is_marked() {
    let mut keyspace = Keyspace::new(1);
    let arn = keyspace.enable("KEYS_ONLY");
    keyspace.run(
        "UpdateTimeToLive {$T, 'TimeToLiveSpecification':{'AttributeName':'e', 'Enabled':true}};
        PutItem {$T, 'Item':{$1, 'e':{'N':'1800000001'}}}",
    );
    let end = keyspace.iterator(&arn, "LATEST", None);

    keyspace.expire();
    keyspace.run("DeleteItem {$T, 'Key':{$2}}");
    keyspace.expect_records(&end, "{'Records':[{'eventName':'REMOVE', 'userIdentity':{'Type':'Service', 'PrincipalId':'dynamodb.amazonaws.com'}}]}");
}

#[test]
fn records_stay_for_a_day_and_a_late_reader_is_told() {
    let mut keyspace = Keyspace::new(1);
    let arn = keyspace.enable("NEW_IMAGE");
    let start = keyspace.iterator(&arn, "LATEST", None);
    keyspace.run("UpdateItem {$ADD}");

    keyspace.wait_hours(24);
    keyspace.run("UpdateItem {$ADD}");
    keyspace.sweep();
    let page = keyspace.expect_records(
        &start,
        "{'Records':[{'eventName':'INSERT'}, {'eventName':'MODIFY'}]}",
    );
    let first = Some(&page["Records"][0]["dynamodb"]["SequenceNumber"]);

    keyspace.wait_hours(1);
    keyspace.run("DeleteItem {$T, 'Key':{$2}}");
    keyspace.sweep();
    keyspace.expect_records(&start, "TrimmedDataAccess");
    assert!(
        keyspace
            .iterator(&arn, "AT_SEQUENCE_NUMBER", first)
            .to_string()
            .contains("TrimmedDataAccess")
    );

    let oldest = keyspace.shards(&arn)[0]["SequenceNumberRange"]["StartingSequenceNumber"].take();
    for (kind, number) in [
        ("AFTER_SEQUENCE_NUMBER", first),
        ("AT_SEQUENCE_NUMBER", Some(&oldest)),
        ("TRIM_HORIZON", None),
    ] {
        let iterator = keyspace.iterator(&arn, kind, number);
        keyspace.expect_records(&iterator, "{'Records':[{'eventName':'MODIFY'}]}");
    }
}

#[test]
fn a_reader_can_begin_after_the_start_of_a_shard_whose_records_have_all_expired() {
    let mut keyspace = Keyspace::new(1);
    let arn = keyspace.enable("NEW_IMAGE");
    keyspace.run("UpdateItem {$ADD}");
    keyspace.wait_hours(25);
    keyspace.run("DeleteItem {$T, 'Key':{$2}}");
    keyspace.sweep();

    let start = keyspace.shards(&arn)[0]["SequenceNumberRange"]["StartingSequenceNumber"].take();
    let iterator = keyspace.iterator(&arn, "AFTER_SEQUENCE_NUMBER", Some(&start));

    keyspace.run("UpdateItem {$ADD}");
    keyspace.expect_records(&iterator, "{'Records':[{'eventName':'MODIFY'}]}");
}

#[test]
fn a_full_shard_loses_its_oldest_records() {
    let mut keyspace = Keyspace::new(1);
    let arn = keyspace.enable("NEW_IMAGE");
    let start = keyspace.iterator(&arn, "TRIM_HORIZON", None);
    keyspace.run("TagResource {'ResourceArn':$ARN, 'Tags':[{'Key':'sterna:stream-mib','Value':'1GB'}]} => Validation whole number;
        TagResource {'ResourceArn':$ARN, 'Tags':[{'Key':'sterna:stream-mib','Value':'1'}]}");

    keyspace.put_large("$1", 100_000);
    for _ in 0..50 {
        keyspace.run("UpdateItem {$ADD}");
    }

    assert!(keyspace.response_bytes() < 1 << 20);
    keyspace.expect_records(&start, "TrimmedDataAccess");
    let oldest = keyspace.iterator(&arn, "TRIM_HORIZON", None);
    let page = keyspace.expect_records(&oldest, "{'__type':null}");
    assert_eq!(page["Records"][0]["dynamodb"]["NewImage"]["n"]["N"], "41");
}

#[test]
fn a_stream_can_be_read_for_a_day_after_it_is_disabled_or_its_table_is_dropped() {
    let mut keyspace = Keyspace::new(1);
    let mut arns = Vec::new();
    for (key, end) in [("$1", DISABLE), ("$2", "DeleteTable {$T}")] {
        arns.push(keyspace.enable("KEYS_ONLY"));
        keyspace.run(&format!("PutItem {{$T, 'Item':{{{key}}}}}; {end}"));
    }

    keyspace.run(&format!("ListStreams {{$T, 'Limit':1}} => {{'LastEvaluatedStreamArn':{0}}};
        ListStreams {{'ExclusiveStartStreamArn':{0}}} => {{'Streams':[{{'StreamArn':{1}}}], 'LastEvaluatedStreamArn':null}};
        DescribeStream {{'StreamArn':{1}}} => {{'StreamDescription':{{'StreamStatus':'DISABLED'}}}}", arns[0], arns[1]));
    for arn in &arns {
        let start = keyspace.iterator(arn, "TRIM_HORIZON", None);
        keyspace.expect_records(
            &start,
            "{'Records':[{'eventName':'INSERT'}], 'NextShardIterator':null}",
        );
    }

    keyspace.wait_hours(25);
    keyspace.run("CreateTable {$NEW, $BILLING}; ListStreams {} => {'Streams':[]}; ListStreams {$T} => ResourceNotFound");
    keyspace.sweep();
    assert_eq!(keyspace.response_bytes(), 0);
}

#[test]
fn a_recovered_partition_goes_on_in_a_child_shard() {
    let mut keyspace = Keyspace::new(1);
    let arn = keyspace.enable("KEYS_ONLY");
    keyspace.recover(0);

    let shards = keyspace.shards(&arn);
    assert!(shards[0]["SequenceNumberRange"]["EndingSequenceNumber"].is_string());
    keyspace.run(&format!(
        "DescribeStream {{'StreamArn':{arn}, 'ShardFilter':{{'Type':'CHILD_SHARDS', 'ShardId':{0}}}}}
            => {{'StreamDescription':{{'Shards':[{{'ParentShardId':{0}}}]}}}}", shards[0]["ShardId"]));
}

#[test]
fn a_partition_that_has_missed_the_definition_still_gets_its_shard() {
    let mut keyspace = Keyspace::new(4);
    keyspace.down = Some(3);
    let arn = keyspace.enable("KEYS_ONLY");

    keyspace.down = None;
    assert_eq!(keyspace.shards(&arn).as_array().unwrap().len(), 4);
}

#[test]
fn the_texts_that_readers_store_keep_their_form() {
    let mut keyspace = Keyspace::new(1);
    let arn = keyspace.enable("KEYS_ONLY");
    let start = keyspace.iterator(&arn, "LATEST", None);
    keyspace.run("UpdateItem {$ADD}");

    keyspace.expect_records(
        &start,
        "{'Records':[{'dynamodb':{'SequenceNumber':'100000000014915300000000000000000001'}}]}",
    );
    assert_eq!(
        start,
        "arn:aws:dynamodb:us:000000000000:table/tab/stream/2027-01-15T08:00:00.000|shardId-00000000000000001000-1dd4d71dc001b3c69c0e|0"
    );
}

#[test]
fn streams_need_the_right_token() {
    let mut keyspace = Keyspace::new(1);
    let arn = keyspace.enable("KEYS_ONLY");
    let start = keyspace.iterator(&arn, "LATEST", None);

    keyspace.access.prefix = Some("ne".into());
    keyspace.run(&format!(
        "ListStreams {{}} => {{'Streams':[]}}; DescribeStream {{'StreamArn':{arn}}} => AccessDenied"
    ));
    keyspace.expect_records(&start, "AccessDenied");

    keyspace.access.prefix = None;
    keyspace.access.is_write_only = true;
    keyspace.expect_records(&start, "AccessDenied");
}

#[test]
fn the_arn_of_a_stream_has_the_region_of_the_client() {
    let mut keyspace = Keyspace::new(1);
    keyspace.client_region = "eu-west-1";
    let arn = keyspace.enable("KEYS_ONLY");

    assert!(arn.to_string().contains(":eu-west-1:"));
    keyspace.run(&format!(
        "ListStreams {{}} => {{'Streams':[{{'StreamArn':{arn}}}]}};
        DescribeStream {{'StreamArn':{arn}}} => {{'StreamDescription':{{'StreamArn':{arn}}}}}"
    ));
}

#[test]
fn a_shard_is_reported_if_it_keeps_less_than_an_hour() {
    for (minutes, is_short) in [(59, true), (61, false)] {
        let mut keyspace = Keyspace::new(1);
        keyspace.run("UpdateTable {$T, 'StreamSpecification':{'StreamEnabled':true, 'StreamViewType':'NEW_IMAGE'}}");
        let arn = keyspace.answer("DescribeTable {$T}")["Table"]["TableArn"].take();
        keyspace.run(&format!("TagResource {{'ResourceArn':{arn}, 'Tags':[{{'Key':'sterna:stream-mib', 'Value':'1'}}]}}"));

        keyspace.put_large("$1", 400_000);
        keyspace.wait_minutes(minutes);
        keyspace.put_large("$1", 400_001);
        assert!(!keyspace.has_short_stream());

        keyspace.put_large("$1", 400_002);
        assert_eq!(keyspace.has_short_stream(), is_short);
    }
}
