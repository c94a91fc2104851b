//! The options that nodes of the previous release cannot read. A cluster stores them only when its upgrade is finished.

use std::fmt;

use sterna_core::{CLUSTER_VERSION_MIN, Duration, Feature};

use crate::Topology;

/// An option at the top of a file, or a value of it, that needs a feature.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewOption {
    pub(crate) key: &'static str,
    /// `None` if all its values are new.
    value: Option<&'static str>,
    feature: Feature,
}

const ENCRYPTED_VOLUMES: NewOption = NewOption {
    key: "encrypted_volumes",
    value: None,
    feature: Feature::EncryptedVolumes,
};
const HEALING_OFF: NewOption = NewOption {
    key: "out_after_s",
    value: Some("0"),
    feature: Feature::HealingByDefault,
};

impl fmt::Display for NewOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value {
            Some(value) => write!(f, "{} = {value}", self.key),
            None => f.write_str(self.key),
        }
    }
}

impl Topology {
    /// Its options that a cluster of this version cannot store.
    pub fn options_beyond(&self, cluster_version: u16) -> impl Iterator<Item = NewOption> {
        let used = [
            self.encrypted_volumes.map(|_| ENCRYPTED_VOLUMES),
            (self.stated_out_after == Some(Duration::ZERO)).then_some(HEALING_OFF),
        ];
        let used = used.into_iter().flatten();
        used.filter(move |it| !it.feature.is_in(cluster_version))
    }

    /// The lowest cluster version whose nodes can read it.
    pub(crate) fn version_needed(&self) -> u16 {
        let options = self.options_beyond(CLUSTER_VERSION_MIN);
        let versions = options.map(|it| it.feature.cluster_version());
        versions.max().unwrap_or(CLUSTER_VERSION_MIN)
    }
}
