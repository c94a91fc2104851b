//! The setting for point-in-time recovery. It is kept and shown, but only `sterna backup` makes backups.

use serde_json::json;

use crate::parameters::{boolean, object};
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

    let regions = Regions::of(context);
    let edit = |table: &mut Description| {
        regions.set(table, DAYS, is_enabled.then(|| days.into()));
        Ok(())
    };
    let table = context.alter(name, &edit).await.map_err(backup_error)?;

    if is_enabled {
        context
            .ignored
            .push("PointInTimeRecoverySpecification".to_owned());
    }
    Ok(respond(&regions, &table.description))
}

pub(super) async fn describe(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let status = context.status(name).await.map_err(backup_error)?;
    Ok(respond(&Regions::of(context), &status.table.description))
}

/// DynamoDB reports a missing table with another type in its operations on backups, and SDKs expect only that type here.
fn backup_error(mut error: Error) -> Error {
    if error.kind == ErrorKind::ResourceNotFound {
        error.kind = ErrorKind::TableNotFound;
    }
    error
}

/// It names no restorable times, because a node does not know which backups exist.
fn respond(regions: &Regions, table: &Description) -> Response {
    let recovery = match regions.setting(table, DAYS) {
        Some(days) => json!({"PointInTimeRecoveryStatus": "ENABLED", DAYS: days}),
        None => json!({"PointInTimeRecoveryStatus": "DISABLED"}),
    };
    let description =
        json!({"ContinuousBackupsStatus": "ENABLED", "PointInTimeRecoveryDescription": recovery});
    Response::of(&json!({"ContinuousBackupsDescription": description}))
}
