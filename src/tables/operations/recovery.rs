//! The setting for point-in-time recovery. Only `sterna backup --follow` makes that possible, so the setting needs a follower that runs.

use serde_json::json;

use crate::parameters::{Json, boolean, object};
use crate::{Description, Error, ErrorKind};

use super::context::Context;
use super::input::{integer, required};
use super::replicas::Regions;
use super::response::Response;

/// A table has this setting while recovery is enabled.
const DAYS: &str = "RecoveryPeriodInDays";
const DAYS_MAX: u32 = 35;

pub(super) async fn update(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let specification = required(&request, "PointInTimeRecoverySpecification", object)?;
    let is_enabled = required(specification, "PointInTimeRecoveryEnabled", boolean)?;
    let days = integer(specification, DAYS, 1..=DAYS_MAX)?.unwrap_or(DAYS_MAX);

    let partitions = context.coordinator.partitions();
    let is_followed = partitions.is_followed().await?;

    let regions = Regions::of(context);
    let edit = |table: &mut Description| {
        if is_enabled && !is_followed {
            return Err(no_follower(&partitions.placement().keyspace));
        }

        regions.set(table, DAYS, is_enabled.then(|| days.into()));
        Ok(())
    };
    let table = context.alter(name, &edit).await.map_err(backup_error)?;

    if is_enabled {
        context
            .ignored
            .push("PointInTimeRecoverySpecification".to_owned());
    }
    let days = regions.setting(&table.description, DAYS);
    Ok(respond(days, is_followed))
}

pub(super) async fn describe(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let status = context.status(name).await.map_err(backup_error)?;
    let is_followed = context.coordinator.partitions().is_followed().await?;

    let days = Regions::of(context).setting(&status.table.description, DAYS);
    Ok(respond(days, is_followed))
}

fn no_follower(keyspace: &str) -> Error {
    Error::validation(format!(
        "Point-in-time recovery needs a backup follower, but none has reported keyspace `{keyspace}` lately. Start \
         `sterna backup PATH --follow` with a token that may read the keyspace, and try again when it has saved its first segment"
    ))
}

/// DynamoDB reports a missing table with another type in its operations on backups, and SDKs expect only that type here.
fn backup_error(mut error: Error) -> Error {
    if error.kind == ErrorKind::ResourceNotFound {
        error.kind = ErrorKind::TableNotFound;
    }
    error
}

/// It names no restorable times, because a node does not know which backups exist.
fn respond(declared_days: Option<&Json>, is_followed: bool) -> Response {
    let recovery = match declared_days.filter(|_| is_followed) {
        Some(days) => json!({"PointInTimeRecoveryStatus": "ENABLED", DAYS: days}),
        None => json!({"PointInTimeRecoveryStatus": "DISABLED"}),
    };

    let status = if is_followed { "ENABLED" } else { "DISABLED" };
    let description =
        json!({"ContinuousBackupsStatus": status, "PointInTimeRecoveryDescription": recovery});
    Response::of(&json!({"ContinuousBackupsDescription": description}))
}
