//! Reads the settings from their sources.
//!
//! Invariants:
//!
//! - Sources, each overriding the one before: defaults, the TOML file, the environment
//!   (`STARLING_<SECTION>__<FIELD>`), flags.
//! - An unknown setting is an error in every source: a misspelt name never passes for a default.
//! - A value means what was typed, or is an error.

use std::path::Path;

use config::{Environment, File, FileFormat};

use super::{Config, ConfigError, Named, names, typed};

/// Prefix of the environment variables.
const ENVIRONMENT_PREFIX: &str = "STARLING";
/// Separates section and field. Variables without it are not settings (`STARLING_CONFIG`, and those
/// of other commands).
const ENVIRONMENT_SEPARATOR: &str = "__";

impl Config {
    /// Loads the settings from all sources. `environment` has the process's variables, `flags`
    /// (`section.field`, value) pairs.
    ///
    /// # Errors
    /// [`ConfigError`], which says what to change. The result is validated.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &[(String, String)],
    ) -> Result<Self, ConfigError> {
        let setting = |error: config::ConfigError| ConfigError::Setting(error.to_string());
        let mut builder = config::Config::builder();
        if let Some(path) = file {
            let error = |reason: String| ConfigError::File { path: path.to_owned(), reason };
            let text = std::fs::read_to_string(path).map_err(|source| error(source.to_string()))?;
            // Parsed on its own first, so that an error names the file.
            let source = File::from_str(&text, FileFormat::Toml);
            let built = config::Config::builder().add_source(source).build();
            let mut source = built.map_err(|source| error(source.to_string()))?;
            Self::of_source(&mut source).map_err(error)?;
            builder = builder.add_source(source);
        }
        let ours = |(name, _): &(String, String)| {
            name.starts_with(ENVIRONMENT_PREFIX) && name.contains(ENVIRONMENT_SEPARATOR)
        };
        let environment = environment.into_iter().filter(ours).collect();
        builder = builder.add_source(
            Environment::with_prefix(ENVIRONMENT_PREFIX)
                .prefix_separator("_")
                .separator(ENVIRONMENT_SEPARATOR)
                .source(Some(environment)),
        );
        for (name, value) in flags {
            let name = name.trim().to_ascii_lowercase();
            builder = builder.set_override(name, value.as_str()).map_err(setting)?;
        }
        let mut merged = builder.build().map_err(setting)?;
        let mut config = Self::of_source(&mut merged).map_err(ConfigError::Setting)?;
        config.named = Named::in_sources(&merged);
        names::normalize(&mut config)?;
        // `tracing` would take the space after a comma for a part of a module's name.
        config.log.level = config.log.level.split(',').map(str::trim).collect::<Vec<_>>().join(",");
        config.validate()?;
        Ok(config)
    }

    /// Reads the settings of a source, and leaves its names in lower case, as later sources have them.
    fn of_source(source: &mut config::Config) -> Result<Self, String> {
        typed::normalize(&mut source.cache)?;
        source.clone().try_deserialize().map_err(|error| error.to_string())
    }
}
