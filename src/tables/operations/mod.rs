//! DynamoDB's operations: from the JSON of a request to that of its response.
//!
//! Each operation checks its whole request before it asks the [`Coordinator`] for a change, and refuses nothing afterwards.

mod capacity;
mod context;
mod declaration;
mod describe;
mod encryption;
mod get;
mod input;
mod limits;
mod operation;
mod partiql;
mod range;
mod recovery;
mod replicas;
mod response;
mod settings;
mod streams;
mod tables;
mod tags;
#[cfg(test)]
mod tests;
mod visibility;
mod write;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use crate::{Coordinator, Error, ReadKind};

use context::Context;
use write::Verb;

pub use context::Call;
pub use input::parse as parse_object;
pub use limits::check_table_name;
pub use operation::Operation;
pub use response::Response;

/// Answers a call.
pub async fn execute(coordinator: &Coordinator<'_>, call: Call<'_>) -> Response {
    let mut context = Context::new(coordinator, call);
    // Statements are checked one by one, as the operations that they stand for.
    if !call.operation.has_statements()
        && let Err(denied) = context.check_operation(call.operation)
    {
        return denied.into();
    }
    let response = loop {
        match start(&mut context).await {
            Ok(response) => break response,
            Err(error) if coordinator.must_restart(&error).boxed().await => {
                context.refusal = None;
                context.ignored.clear();
            }
            Err(mut error) => {
                let Call {
                    operation, body, ..
                } = context.call;
                if operation.equivalent(body).is_write() {
                    error = coordinator.write_error(error);
                }
                break context.refusal.unwrap_or_else(|| error.into());
            }
        }
    };
    Response {
        table: context.first_table,
        ignored: context.ignored,
        ..response
    }
}

/// Each future has its own allocation, so that frequent operations do not pay for the size of rare ones.
fn start<'a>(context: &'a mut Context<'_>) -> BoxFuture<'a, Result<Response, Error>> {
    match context.call.operation {
        Operation::GetItem => get::item(context).boxed(),
        Operation::BatchGetItem => get::batch(context).boxed(),
        Operation::TransactGetItems => get::transaction(context).boxed(),
        Operation::PutItem => write::item(context, Verb::Put).boxed(),
        Operation::UpdateItem => write::item(context, Verb::Update).boxed(),
        Operation::DeleteItem => write::item(context, Verb::Delete).boxed(),
        Operation::BatchWriteItem => write::batch(context).boxed(),
        Operation::TransactWriteItems => write::transaction(context).boxed(),
        Operation::Query => range::read(context, ReadKind::Query).boxed(),
        Operation::Scan => range::read(context, ReadKind::Scan).boxed(),
        Operation::ExecuteStatement => partiql::statement(context).boxed(),
        Operation::BatchExecuteStatement => partiql::batch(context).boxed(),
        Operation::ExecuteTransaction => partiql::transaction(context).boxed(),
        Operation::CreateTable => tables::create(context).boxed(),
        Operation::DescribeTable => tables::describe(context).boxed(),
        Operation::UpdateTable => tables::update(context).boxed(),
        Operation::DeleteTable => tables::delete(context).boxed(),
        Operation::ListTables => tables::list(context).boxed(),
        Operation::UpdateTimeToLive => tables::update_time_to_live(context).boxed(),
        Operation::DescribeTimeToLive => tables::describe_time_to_live(context).boxed(),
        Operation::TagResource => tags::add(context).boxed(),
        Operation::UntagResource => tags::remove(context).boxed(),
        Operation::ListTagsOfResource => tags::list(context).boxed(),
        Operation::UpdateContinuousBackups => recovery::update(context).boxed(),
        Operation::DescribeContinuousBackups => recovery::describe(context).boxed(),
        Operation::ListStreams => streams::list(context).boxed(),
        Operation::DescribeStream => streams::describe(context).boxed(),
        Operation::GetShardIterator => streams::iterator(context).boxed(),
        Operation::GetRecords => streams::records(context).boxed(),
        Operation::DescribeLimits => async { Ok(Response::of(&capacity::quotas())) }.boxed(),
    }
}
