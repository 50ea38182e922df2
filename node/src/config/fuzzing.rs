//! Fuzz target: a node's configuration file. The feature `fuzzing` is only for `fuzz/`.

use std::path::PathBuf;
use std::sync::LazyLock;

use super::Config;

static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
    std::env::temp_dir().join(format!("starling-fuzz-{}.toml", std::process::id()))
});

fn load(text: &str) -> Option<Config> {
    std::fs::write(&*PATH, text).expect("the temporary directory takes files");
    Config::load(Some(&PATH), [], &[]).ok()
}

/// Checks that an accepted file, once written back, is accepted again and says the same.
pub fn file(text: &str) {
    if let Some(config) = load(text) {
        let written = config.to_toml();
        assert_eq!(load(&written).map(|config| config.to_toml()), Some(written));
    }
}
