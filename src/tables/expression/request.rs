//! Finds the expressions of a request, or the old parameters in their place. Parameters of other operations are ignored.

use bytes::Bytes;
use sterna_wire::json_tree;

use super::condition::Condition;
use super::key_condition::KeyCondition;
use super::old_parameters;
use super::parser::{Parser, Rule};
use super::placeholders::{NAMES, Placeholders, VALUES};
use super::projection::Projection;
use super::update::Update;
use crate::Value;
use crate::error::{Error, ErrorKind};
use crate::parameters::{Json, Object, get, string};
use crate::table::IndexKeySchema;

/// The name of an expression, and of the old parameter that it replaces.
#[derive(Clone, Copy, PartialEq)]
struct Parameter {
    new: &'static str,
    old: &'static str,
}

const PROJECTION: Parameter = Parameter::new("ProjectionExpression", "AttributesToGet");
const KEY_CONDITION: Parameter = Parameter::new("KeyConditionExpression", "KeyConditions");
const QUERY_FILTER: Parameter = Parameter::new("FilterExpression", "QueryFilter");
const SCAN_FILTER: Parameter = Parameter::new("FilterExpression", "ScanFilter");
const CONDITION: Parameter = Parameter::new("ConditionExpression", "Expected");
const UPDATE: Parameter = Parameter::new("UpdateExpression", "AttributeUpdates");

/// Decides which expressions a read can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// A projection.
    Get,
    /// A key condition, a filter and a projection.
    Query,
    /// A filter and a projection.
    Scan,
}

/// Decides which expressions a write can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// Only a condition: a put, a delete, or a check in a transaction.
    Condition,
    /// A condition and an update.
    Update,
}

/// The expressions of a read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReadExpressions {
    /// The keys to read. Every query has one.
    pub key_condition: Option<KeyCondition>,
    /// The items to return.
    pub filter: Option<Condition>,
    /// The parts of each item to return.
    pub projection: Option<Projection>,
}

/// The expressions of a write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteExpressions {
    /// What must hold for the old item.
    pub condition: Option<Condition>,
    /// The changes to the item.
    pub update: Option<Update>,
}

impl ReadExpressions {
    /// Parses and checks the expressions of a request.
    pub fn parse(request: &Object, kind: ReadKind) -> Result<Self, Error> {
        let mut reader = Reader::new(
            request,
            match kind {
                ReadKind::Get => &[PROJECTION],
                ReadKind::Query => &[PROJECTION, QUERY_FILTER, KEY_CONDITION],
                ReadKind::Scan => &[PROJECTION, SCAN_FILTER],
            },
        )?;
        let (key_condition, filter) = match kind {
            ReadKind::Get => (None, None),
            ReadKind::Query => (
                Some(reader.key_condition()?),
                reader.condition(QUERY_FILTER)?,
            ),
            ReadKind::Scan => (None, reader.condition(SCAN_FILTER)?),
        };
        let projection = match get(request, PROJECTION.old) {
            Some(json) => Some(old_parameters::projection(json)?),
            None => reader.expression(PROJECTION, Parser::projection)?,
        };
        reader.placeholders.check_all_used()?;
        Ok(Self {
            key_condition,
            filter,
            projection,
        })
    }

    /// Refuses a query whose filter names a key attribute of the table or index that it reads.
    pub fn check_query_filter(&self, key: &IndexKeySchema) -> Result<(), Error> {
        let mut names = self.filter.iter().flat_map(Condition::attributes);
        match names.find(|name| key.attributes().any(|it| it.name == *name)) {
            Some(name) => Err(Error::validation(format!(
                "Filter Expression can only contain non-primary key attributes: Primary key attribute: {name}"
            ))),
            None => Ok(()),
        }
    }
}

impl WriteExpressions {
    /// Parses and checks the expressions of a request.
    pub fn parse(request: &Object, kind: WriteKind) -> Result<Self, Error> {
        let mut reader = Reader::new(request, kind.parameters())?;
        let update = match (kind, get(request, UPDATE.old)) {
            (WriteKind::Condition, _) => None,
            (WriteKind::Update, Some(json)) => Some(old_parameters::update(json)?),
            (WriteKind::Update, None) => reader.expression(UPDATE, Parser::update)?,
        };
        let condition = reader.condition(CONDITION)?;
        reader.placeholders.check_all_used()?;
        Ok(Self { condition, update })
    }

    /// Returns the parameters that [`Self::parse`] reads, as JSON for the leader. The result is empty if there are none.
    pub fn source(request: &Object, kind: WriteKind) -> Bytes {
        let names = kind
            .parameters()
            .iter()
            .flat_map(|name| [name.new, name.old]);
        let members: Vec<_> = names
            .chain(["ConditionalOperator", NAMES, VALUES])
            .filter_map(|name| Some(format!("\"{name}\":{}", get(request, name)?)))
            .collect();
        if members.is_empty() {
            return Bytes::new();
        }
        format!("{{{}}}", members.join(",")).into()
    }

    /// What the result of [`Self::source`] counts towards the size of a transaction: its texts, and its values by DynamoDB's rules.
    pub fn size_of_source(source: &[u8]) -> usize {
        // The source of a write without expressions is empty.
        let request = json_tree::parse_object(source).unwrap_or_default();
        let size =
            |(name, json): (&String, &Json)| match json.as_object().filter(|_| name == VALUES) {
                Some(values) => values
                    .values()
                    .flat_map(Value::from_json)
                    .map(|it| it.size())
                    .sum(),
                None => json.to_string().len(),
            };
        request.iter().map(size).sum()
    }

    /// Parses the result of [`Self::source`].
    pub fn from_source(source: &[u8]) -> Result<Self, Error> {
        if source.is_empty() {
            return Ok(Self::default());
        }
        let request = json_tree::parse_object(source)
            .map_err(|error| Error::new(ErrorKind::Serialization, error.to_string()))?;
        Self::parse(&request, WriteKind::Update)
    }
}

impl WriteKind {
    fn parameters(self) -> &'static [Parameter] {
        match self {
            Self::Condition => &[CONDITION],
            Self::Update => &[UPDATE, CONDITION],
        }
    }
}

impl Parameter {
    const fn new(new: &'static str, old: &'static str) -> Self {
        Self { new, old }
    }
}

struct Reader<'r> {
    request: &'r Object,
    placeholders: Placeholders<'r>,
}

impl<'r> Reader<'r> {
    /// Refuses a mix of old and new parameters. As in DynamoDB, `KeyConditions` excludes only `KeyConditionExpression`.
    fn new(request: &'r Object, parameters: &[Parameter]) -> Result<Self, Error> {
        let has = |name| get(request, name).is_some();
        if let Some(Parameter { new, .. }) = parameters.iter().find(|name| has(name.new))
            && let Some(Parameter { old, .. }) = parameters
                .iter()
                .find(|name| has(name.old) && (**name != KEY_CONDITION || has(name.new)))
        {
            return Err(Error::validation(format!(
                "Can not use both expression and non-expression parameters in the same request: Non-expression parameters: {{{old}}} Expression parameters: {{{new}}}"
            )));
        }
        Ok(Self {
            request,
            placeholders: Placeholders::new(request)?,
        })
    }

    fn condition(&mut self, parameter: Parameter) -> Result<Option<Condition>, Error> {
        let old = old_parameters::condition(self.request, parameter.old)?;
        let new = self.expression(parameter, Parser::condition)?;
        Ok(old.or(new).map(Condition))
    }

    fn key_condition(&mut self) -> Result<KeyCondition, Error> {
        if let Some(json) = get(self.request, KEY_CONDITION.old) {
            return old_parameters::key_condition(json);
        }
        match self.expression(KEY_CONDITION, Parser::condition)? {
            Some(node) => KeyCondition::new(node),
            None => Err(Error::validation(
                "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.",
            )),
        }
    }

    fn expression<'a, T>(
        &'a mut self,
        parameter: Parameter,
        rule: Rule<Parser<'a, 'r>, T>,
    ) -> Result<Option<T>, Error> {
        let name = parameter.new;
        let Some(json) = get(self.request, name) else {
            return Ok(None);
        };
        Parser::parse(string(json)?, &mut self.placeholders, rule)
            .map(Some)
            .map_err(|error| Error::validation(format!("Invalid {name}: {}", error.message)))
    }
}
