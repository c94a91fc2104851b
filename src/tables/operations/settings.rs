//! Deletion protection, and the settings for billing. Those have no effect, but tools compare them with what they have declared.

use serde_json::json;

use crate::parameters::{Json, Object, boolean, get, object};
use crate::{Description, Error};

use super::input::{choice, integer, missing, optional};

const BILLING_MODE: &str = "BillingMode";
const TABLE_CLASS: &str = "TableClass";
const PROTECTION: &str = "DeletionProtectionEnabled";
const PROVISIONED: &str = "ProvisionedThroughput";
const ON_DEMAND: &str = "OnDemandThroughput";
pub(super) const ENCRYPTION: &str = "SSESpecification";
const WARM: &str = "WarmThroughput";

impl Description {
    /// Fails if the table has deletion protection.
    pub fn check_deletable(&self) -> Result<(), Error> {
        if is_protected(self) {
            return Err(Error::validation(
                "Resource cannot be deleted as it is currently protected against deletion. Disable deletion protection first.",
            ));
        }
        Ok(())
    }
}

/// Stores the settings that a request has for the table itself.
pub(super) fn update_table(table: &mut Description, request: &Object) -> Result<(), Error> {
    if choice(request, BILLING_MODE, &["PROVISIONED", "PAY_PER_REQUEST"])?
        == Some("PAY_PER_REQUEST")
    {
        table.settings.remove(PROVISIONED);
        for index in &mut table.indexes {
            index.settings.remove(PROVISIONED);
        }
    }
    choice(
        request,
        TABLE_CLASS,
        &["STANDARD", "STANDARD_INFREQUENT_ACCESS"],
    )?;
    optional(request, PROTECTION, boolean)?;
    for name in [BILLING_MODE, TABLE_CLASS, PROTECTION] {
        table
            .settings
            .extend(get(request, name).map(|json| (name.to_owned(), json.clone())));
    }
    table.settings.extend(throughput(request)?);

    if get(request, ENCRYPTION).is_some() {
        table.settings.remove(ENCRYPTION);
        let stored = encryption(request).map(super::encryption::to_stored);
        table
            .settings
            .extend(stored.map(|it| (ENCRYPTION.to_owned(), it)));
    }
    Ok(())
}

/// The specification of encryption in a request or in stored settings, if it is enabled.
pub(super) fn encryption(settings: &Object) -> Option<&Json> {
    get(settings, ENCRYPTION).filter(|it| it.get("Enabled") == Some(&Json::Bool(true)))
}

/// The settings for throughput that a request has for a table or index.
pub(super) fn throughput(request: &Object) -> Result<Object, Error> {
    let mut settings = Object::new();
    for (name, members) in [
        (PROVISIONED, ["ReadCapacityUnits", "WriteCapacityUnits"]),
        (ON_DEMAND, ["MaxReadRequestUnits", "MaxWriteRequestUnits"]),
        (WARM, ["ReadUnitsPerSecond", "WriteUnitsPerSecond"]),
    ] {
        let Some(given) = optional(request, name, object)? else {
            continue;
        };
        let mut units = Vec::new();
        for member in members {
            if name == PROVISIONED {
                integer(given, member, 1..=u32::MAX)?.ok_or_else(|| missing(member))?;
            }
            units.extend(
                get(given, member)
                    .and_then(Json::as_i64)
                    .map(|it| (member, it)),
            );
        }
        settings.insert(name.to_owned(), Json::from_iter(units));
    }
    Ok(settings)
}

pub(super) fn check_billing(table: &Description) -> Result<(), Error> {
    let globals = table.indexes.iter().filter(|it| !it.is_local);
    let mut all = globals.map(|it| &it.settings).chain([&table.settings]);
    if all.any(|it| it.contains_key(PROVISIONED) == is_on_demand(table)) {
        return Err(Error::invalid_parameter(
            "A table and its global indexes must have a ProvisionedThroughput if BillingMode is PROVISIONED, and none if it is PAY_PER_REQUEST",
        ));
    }
    Ok(())
}

/// The members of a `TableDescription` that show its settings.
pub(super) fn describe_table(table: &Description, created: &Json) -> Vec<(&'static str, Json)> {
    let billing = if is_on_demand(table) {
        json!({BILLING_MODE: "PAY_PER_REQUEST", "LastUpdateToPayPerRequestDateTime": created})
    } else {
        json!({BILLING_MODE: "PROVISIONED"})
    };
    let mut members = describe_throughput(&table.settings);
    members.extend([
        ("BillingModeSummary", billing),
        (PROTECTION, is_protected(table).into()),
    ]);
    let class = table.settings.get(TABLE_CLASS);
    members.extend(class.map(|it| ("TableClassSummary", json!({TABLE_CLASS: it}))));
    members
}

pub(super) fn describe_throughput(settings: &Object) -> Vec<(&'static str, Json)> {
    let provisioned =
        json!({"ReadCapacityUnits": 0, "WriteCapacityUnits": 0, "NumberOfDecreasesToday": 0});
    let warm =
        json!({"ReadUnitsPerSecond": 12_000, "WriteUnitsPerSecond": 4_000, "Status": "ACTIVE"});
    let mut members = vec![(PROVISIONED, provisioned), (WARM, warm)];
    for (name, defaults) in &mut members {
        if let (Json::Object(defaults), Some(Json::Object(stored))) =
            (defaults, settings.get(*name))
        {
            defaults.extend(stored.clone());
        }
    }
    members.extend(settings.get(ON_DEMAND).map(|it| (ON_DEMAND, it.clone())));
    members
}

fn is_on_demand(table: &Description) -> bool {
    table
        .settings
        .get(BILLING_MODE)
        .is_some_and(|it| it == "PAY_PER_REQUEST")
}

fn is_protected(table: &Description) -> bool {
    table.settings.get(PROTECTION) == Some(&Json::Bool(true))
}
