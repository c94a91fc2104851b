//! Findings about access tokens that clients still use, although they are about to expire.

use std::collections::BTreeMap;

use sterna_core::Wall;
use sterna_placement::NodeDescriptor;
use sterna_wire::Utc;

use crate::metrics::ExpiringToken;

use super::Severity::{Critical, Warning};
use super::{Cluster, Finding, names};

/// One finding for each token, however many nodes report it.
pub(super) fn of_expiring_tokens(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut users: BTreeMap<&ExpiringToken, Vec<&NodeDescriptor>> = BTreeMap::new();
    for node in cluster.topology.nodes() {
        let report = cluster.survey.report(node.id);
        for token in report.into_iter().flat_map(|it| &it.expiring_tokens) {
            users.entry(token).or_default().push(node);
        }
    }

    users.retain(|token, _| cluster.visible.has_token(&token.name));

    let findings = users.into_iter();
    findings
        .map(|(token, nodes)| of_token(cluster, token, &nodes))
        .collect()
}

fn of_token(cluster: &Cluster<'_>, token: &ExpiringToken, nodes: &[&NodeDescriptor]) -> Finding {
    let (severity, ends) = if token.expires_ms <= cluster.survey.at_ms {
        (Critical, "has expired")
    } else {
        (Warning, "expires")
    };

    let summary = format!(
        "The access token `{}` {ends} at {}, and clients of {} still use it.",
        token.name,
        Utc(Wall(token.expires_ms.saturating_mul(1_000))),
        names(nodes)
    );
    let advice = "Extend it in the console, or give its clients a new one and revoke it. `sterna token list --last-used` shows when \
                  they have moved.";
    Finding::new(severity, "token_expiring", summary, advice).at_nodes(cluster, nodes)
}
