//! The items of a table, and the requests for them.
//!
//! The sort key `s` numbers the items. The first tenth is a queue, with one partition key `p` and one key `g` of the index. Of the others,
//! [`GROUP`] neighbours share `p`. Those that share `g` are far apart, so a query by the index reads each item from another block.

use crate::client::Request;

const GROUP: u64 = 1_000;
/// The most items of a `BatchWriteItem`.
pub(crate) const BATCH: u64 = 25;
/// The length of the attribute `v`, and about that of an item.
const PAYLOAD_BYTES: usize = 16;
pub(crate) const ITEM_BYTES: usize = 32;

#[derive(Clone, Copy)]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    pub(crate) items: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Query {
    Random,
    RandomByIndex,
    Queue,
    QueueByIndex,
}

impl Table {
    pub(crate) fn create(self) -> Request {
        let (attributes, keys) = schema("p");
        self.request(
            "CreateTable",
            &format!(r#"{attributes},{keys},"BillingMode":"PAY_PER_REQUEST""#),
            "",
        )
    }

    pub(crate) fn add_index(self) -> Request {
        let (attributes, keys) = schema("g");
        let index =
            format!(r#"{{"IndexName":"by-g",{keys},"Projection":{{"ProjectionType":"ALL"}}}}"#);
        let fields =
            format!(r#"{attributes},"GlobalSecondaryIndexUpdates":[{{"Create":{index}}}]"#);
        self.request("UpdateTable", &fields, "")
    }

    pub(crate) fn add_stream(self) -> Request {
        let stream =
            r#""StreamSpecification":{"StreamEnabled":true,"StreamViewType":"NEW_AND_OLD_IMAGES"}"#;
        self.request("UpdateTable", stream, "")
    }

    pub(crate) fn delete(self) -> Request {
        Request::table(
            "DeleteTable",
            &format!(r#"{{"TableName":"{}"}}"#, self.name),
            "",
        )
    }

    pub(crate) fn put(self, number: u64) -> Request {
        self.request("PutItem", &self.item(number), "")
    }

    pub(crate) fn get(self, number: u64) -> Request {
        self.request("GetItem", &self.key(number), r#""Item""#)
    }

    pub(crate) fn put_all(self, numbers: impl Iterator<Item = u64>) -> Request {
        self.batch(numbers.map(|it| format!(r#"{{"PutRequest":{{{}}}}}"#, self.item(it))))
    }

    pub(crate) fn delete_all(self, numbers: impl Iterator<Item = u64>) -> Request {
        self.batch(numbers.map(|it| format!(r#"{{"DeleteRequest":{{{}}}}}"#, self.key(it))))
    }

    /// Asks for 20 items.
    pub(crate) fn query(self, query: Query) -> Request {
        let first = match query {
            Query::Random | Query::RandomByIndex => self.random(),
            Query::Queue | Query::QueueByIndex => 0,
        };
        let (p, g) = self.groups(first);
        let (index, name, value) = match query {
            Query::Random | Query::Queue => ("", "p", p),
            Query::RandomByIndex | Query::QueueByIndex => (r#""IndexName":"by-g","#, "g", g),
        };
        let values = format!(
            r#""ExpressionAttributeValues":{{":k":{{"S":"{value}"}},":s":{{"N":"{first}"}}}}"#
        );
        let fields = format!(
            r#"{index}"Limit":20,"KeyConditionExpression":"{name} = :k AND s >= :s",{values}"#
        );
        self.request("Query", &fields, r#""Count":20"#)
    }

    /// The number of the first item after the queue. The queue is not empty when a tenth of the table is deleted from it.
    pub(crate) fn queue_end(self) -> u64 {
        self.items / 10 + GROUP
    }

    /// An item outside the queue, which at least 100 follow in both of its groups.
    pub(crate) fn random(self) -> u64 {
        fastrand::u64(self.queue_end() / GROUP..self.items / GROUP * 9 / 10) * GROUP
            + fastrand::u64(..GROUP * 9 / 10)
    }

    /// The attributes `p` and `g`.
    fn groups(self, number: u64) -> (u64, u64) {
        if number < self.queue_end() {
            (0, 0)
        } else {
            (number / GROUP, 1 + number % (self.items / GROUP))
        }
    }

    fn key(self, number: u64) -> String {
        let (p, _) = self.groups(number);
        format!(r#""Key":{{"p":{{"S":"{p}"}},"s":{{"N":"{number}"}}}}"#)
    }

    fn item(self, number: u64) -> String {
        let ((p, g), v) = (self.groups(number), random_text(PAYLOAD_BYTES));
        format!(
            r#""Item":{{"p":{{"S":"{p}"}},"s":{{"N":"{number}"}},"g":{{"S":"{g}"}},"v":{{"S":"{v}"}}}}"#
        )
    }

    fn batch(self, writes: impl Iterator<Item = String>) -> Request {
        let writes = writes.collect::<Vec<_>>().join(",");
        let body = format!(r#"{{"RequestItems":{{"{}":[{writes}]}}}}"#, self.name);
        Request::table("BatchWriteItem", &body, r#""UnprocessedItems":{}"#)
    }

    fn request(self, operation: &str, fields: &str, expected: &'static str) -> Request {
        let body = format!(r#"{{"TableName":"{}",{fields}}}"#, self.name);
        Request::table(operation, &body, expected)
    }
}

pub(crate) fn random_text(bytes: usize) -> String {
    (0..bytes).map(|_| fastrand::alphanumeric()).collect()
}

/// The JSON fields that define this partition key with the sort key `s`.
fn schema(key: &str) -> (String, String) {
    let list = |name, field, [first, second]: [&str; 2]| {
        format!(
            r#""{name}":[{{"AttributeName":"{key}","{field}":"{first}"}},{{"AttributeName":"s","{field}":"{second}"}}]"#
        )
    };
    (
        list("AttributeDefinitions", "AttributeType", ["S", "N"]),
        list("KeySchema", "KeyType", ["HASH", "RANGE"]),
    )
}
