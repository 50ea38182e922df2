//! [`MetricsToken`]: the token that `/metrics` asks for, if `http.metrics_token_file` is set.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use axum::http::{HeaderMap, header};
use ring::digest::{Digest, SHA256, digest};
use subtle::ConstantTimeEq;

use crate::config::HttpConfig;
use crate::error::NodeError;

/// Longest token, in bytes.
const SIZE_MAX: u16 = 4096;

/// The hash of the token. Hashes are compared, so that the time of a refusal does not even tell the
/// token's length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MetricsToken(Digest);

impl MetricsToken {
    /// `None` if the metrics are for everyone.
    ///
    /// # Errors
    /// The file cannot be read, or holds no token.
    pub(crate) fn load(config: &HttpConfig) -> Result<Option<Self>, NodeError> {
        let Some(path) = config.metrics_token_file.as_ref().filter(|_| config.enabled) else {
            return Ok(None);
        };
        let unusable = |problem| NodeError::MetricsToken(format!("{}: {problem}", path.display()));
        Self::read(path).map(Some).map_err(unusable)
    }

    fn read(path: &Path) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(|error| error.to_string())?;
        let read = file.take(u64::from(SIZE_MAX) + 1).read_to_end(&mut bytes);
        let size = read.map_err(|error| error.to_string())?;
        let token = bytes.trim_ascii();
        if usize::from(SIZE_MAX) < size
            || token.is_empty()
            || !token.iter().all(u8::is_ascii_graphic)
        {
            return Err(format!(
                "expected one word of up to {SIZE_MAX} printable ASCII characters"
            ));
        }
        Ok(Self(digest(&SHA256, token)))
    }

    /// Whether a request has this token.
    pub(super) fn is_in(&self, headers: &HeaderMap) -> bool {
        let shown = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        shown.and_then(|value| value.split_once(' ')).is_some_and(|(scheme, token)| {
            let shown = digest(&SHA256, token.trim().as_bytes());
            scheme.eq_ignore_ascii_case("bearer")
                && bool::from(shown.as_ref().ct_eq(self.0.as_ref()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_word_in_the_file_is_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        assert!(MetricsToken::read(&path).is_err());
        for unusable in ["", " \n", "two words", "x".repeat(5000).as_str()] {
            std::fs::write(&path, unusable).unwrap();
            assert!(MetricsToken::read(&path).is_err(), "{unusable}");
        }
        std::fs::write(&path, "sesame\n").unwrap();
        let token = MetricsToken::read(&path).unwrap();
        assert!(!token.is_in(&HeaderMap::new()));
        for (shown, is_right) in
            [("Bearer sesame", true), ("Bearer sesam", false), ("Basic sesame", false), ("", false)]
        {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, shown.parse().unwrap());
            assert_eq!(token.is_in(&headers), is_right, "{shown}");
        }
    }
}
