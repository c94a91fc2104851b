//! A call, and what its access token allows.

use std::sync::Arc;

use sterna_core::evaluation::{Access, WriteAccess};

use crate::coordinator::not_found;
use crate::parameters::{Object, string};
use crate::{Coordinator, Description, Error, ErrorKind, Table};

use super::input::{check_length, parse, required};
use super::limits::check_table_name;
use super::operation::Operation;
use super::response::Response;

/// The longest request that is not about items.
const TABLE_REQUEST_BYTES_MAX: usize = 256 << 10;

/// A client's request.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The operation.
    pub operation: Operation,
    /// Its parameters, as JSON.
    pub body: &'a [u8],
    /// What the client may do. The prefix selects tables by their names.
    pub access: &'a Access,
    /// The region to name in ARNs.
    pub region: &'a str,
    /// The region for which the client has signed the request. It may be any text.
    pub client_region: &'a str,
    /// Identifies the client. Different callers may use the same `ClientRequestToken`.
    pub caller: &'a str,
}

/// A call that is being executed.
pub(super) struct Context<'a> {
    pub(super) coordinator: &'a Coordinator<'a>,
    pub(super) call: Call<'a>,
    pub(super) first_table: Option<String>,
    /// Replaces the response for the operation's error, unless the call begins again.
    pub(super) refusal: Option<Response>,
    /// Becomes [`Response::ignored`].
    pub(super) ignored: Vec<String>,
}

impl<'a> Context<'a> {
    pub(super) fn new(coordinator: &'a Coordinator<'a>, call: Call<'a>) -> Self {
        Self {
            coordinator,
            call,
            first_table: None,
            refusal: None,
            ignored: Vec::new(),
        }
    }

    /// Checks the operation of the call, or the one that a statement stands for. A refusal names the call that the client has sent.
    ///
    /// A client that may only write may also describe tables: libraries do that to learn the key, or to wait for a new table.
    pub(super) fn check_operation(&self, operation: Operation) -> Result<(), Error> {
        let access = self.call.access;
        let name = self.call.operation.name();
        let describes = matches!(
            operation,
            Operation::DescribeTable | Operation::DescribeTimeToLive
        );
        if access.writes == WriteAccess::Data && operation.changes_table() {
            Err(denied(
                name,
                "has the permission `write`, and not only `write-data`",
            ))
        } else if access.writes != WriteAccess::None && (operation.is_write() || describes) {
            Ok(())
        } else if operation.is_write() {
            Err(denied(name, "may write"))
        } else {
            self.check_read(name)
        }
    }

    pub(super) fn check_read(&self, what: &str) -> Result<(), Error> {
        if self.call.access.is_write_only {
            return Err(denied(what, "may read"));
        }
        Ok(())
    }

    /// Parses a request that is not about items.
    pub(super) fn table_request(&self) -> Result<Object, Error> {
        check_length("request", self.call.body.len(), 0..=TABLE_REQUEST_BYTES_MAX)?;
        parse(self.call.body)
    }

    /// Resolves the parameter `TableName`.
    pub(super) fn table_name<'r>(&mut self, request: &'r Object) -> Result<&'r str, Error> {
        self.resolve(required(request, "TableName", string)?)
    }

    /// The name of a table, if the client may use it. Every name in a request passes here.
    pub(super) fn resolve<'r>(&mut self, name_or_arn: &'r str) -> Result<&'r str, Error> {
        let name = name_in_arn(name_or_arn).unwrap_or(name_or_arn);
        check_table_name(name)?;
        self.first_table.get_or_insert_with(|| name.to_owned());
        if !name.as_bytes().starts_with(self.prefix()) {
            return Err(denied(
                &format!("Table {name}"),
                "has a prefix of its name, or none",
            ));
        }
        Ok(name)
    }

    /// The region in the ARNs of streams. The Kinesis Client Library takes only those of AWS, so a client gets its own.
    pub(super) fn stream_region(&self) -> &str {
        let own = self.call.client_region;
        let is_name = !own.is_empty()
            && own
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'-');
        if is_name { own } else { self.call.region }
    }

    /// The prefix of the tables that the client may use.
    pub(super) fn prefix(&self) -> &[u8] {
        self.call.access.prefix.as_deref().unwrap_or_default()
    }

    /// Changes a table that the client finds.
    pub(super) async fn alter(
        &self,
        name: &str,
        edit: &(dyn Fn(&mut Description) -> Result<(), Error> + Sync),
    ) -> Result<Arc<Table>, Error> {
        let change = |present: Option<Description>| {
            let found = present.filter(|it| !self.hides(it));
            let mut description = found.ok_or_else(|| not_found(name))?;
            edit(&mut description)?;
            description.check().map(|()| description)
        };
        self.coordinator.define(name, &change).await
    }
}

/// The name in the ARN of a table. The region and the account do not matter.
pub(super) fn name_in_arn(arn: &str) -> Option<&str> {
    let resource = arn.strip_prefix("arn:")?.splitn(5, ':').nth(4)?;
    resource
        .strip_prefix("table/")
        .filter(|name| !name.contains('/'))
}

fn denied(what: &str, right: &str) -> Error {
    Error::new(
        ErrorKind::AccessDenied,
        format!("{what} needs an access token that {right}"),
    )
}
