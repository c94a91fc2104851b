//! The tags of tables.

use std::collections::BTreeMap;

use serde_json::json;

use crate::parameters::{Json, Object, array, object, string};
use crate::{Description, Error};

use super::context::{Context, name_in_arn};
use super::input::{check_length, required, strings, violation};
use super::limits::TAGS_MAX;
use super::response::Response;

pub(super) async fn add(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let (name, tags) = (
        resource(context, &request)?,
        required(&request, "Tags", parse)?,
    );
    check_length("Tags", tags.len(), 1..=TAGS_MAX)?;
    let edit = |table: &mut Description| {
        table.tags.extend(tags.clone());
        Ok(())
    };
    context.alter(name, &edit).await?;
    Ok(Response::default())
}

pub(super) async fn remove(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let (name, keys) = (
        resource(context, &request)?,
        required(&request, "TagKeys", strings)?,
    );
    let edit = |table: &mut Description| {
        table.tags.retain(|key, _| !keys.contains(key));
        Ok(())
    };
    context.alter(name, &edit).await?;
    Ok(Response::default())
}

pub(super) async fn list(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = resource(context, &request)?;
    let status = context.status(name).await?;
    let tags = status.table.description.tags.iter();
    let tags = Json::from_iter(tags.map(|(key, value)| json!({"Key": key, "Value": value})));
    Ok(Response::of(&json!({"Tags": tags})))
}

pub(super) fn parse(list: &Json) -> Result<BTreeMap<String, String>, Error> {
    let tag = |json| {
        let member = |name| required(object(json)?, name, string).map(str::to_owned);
        Ok((member("Key")?, member("Value")?))
    };
    array(list)?.iter().map(tag).collect()
}

fn resource<'r>(context: &mut Context<'_>, request: &'r Object) -> Result<&'r str, Error> {
    let name = name_in_arn(required(request, "ResourceArn", string)?);
    context.resolve(name.ok_or_else(|| violation("ResourceArn", &"be the TableArn of a table"))?)
}
