//! [`Named`]: which settings the operator has set, as opposed to those that have their defaults.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::Config;

/// The names of the settings that a file, the environment or a flag has, such as `node.zone`.
#[derive(Clone, Debug, Default)]
pub struct Named(BTreeSet<String>);

/// Configurations with the same values are equal, wherever the values came from.
impl PartialEq for Named {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Named {
    /// The names in the merged sources.
    pub(super) fn in_sources(merged: &config::Config) -> Self {
        let mut names = BTreeSet::new();
        for (section, settings) in merged.cache.clone().into_table().unwrap_or_default() {
            let settings = settings.into_table().unwrap_or_default();
            names.extend(settings.into_keys().map(|name| format!("{section}.{name}")));
        }
        Self(names)
    }
}

impl Config {
    /// Whether a source has named this setting, or a program has given it another value than its
    /// default.
    ///
    /// # Panics
    /// If there is no such setting.
    pub(crate) fn is_set(&self, setting: &str) -> bool {
        let pointer = format!("/{}", setting.replace('.', "/"));
        let usual = json!(Self::default());
        let usual = usual.pointer(&pointer).expect("it is a setting");
        // A path that is not UTF-8 has no JSON.
        let differs = |own: Value| own.pointer(&pointer) != Some(usual);
        self.named.0.contains(setting) || serde_json::to_value(self).is_ok_and(differs)
    }
}
