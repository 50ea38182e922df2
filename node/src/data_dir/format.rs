//! The formats in a data directory's `identity.toml`: reads them, and raises them when the core says
//! so (`starling_core::format`).
//!
//! `format` is that of the directory. Every release reads it first, and touches nothing if it does
//! not know it. `cluster_format`, from format 3 on, is the one that the cluster uses.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use starling_core::format::NodeFormats;
pub use starling_core::format::{NEWEST, OLDEST};

use super::error::{DataDirError, unusable};
use super::file::replace;
use super::identity::Identity;

pub(super) const IDENTITY: &str = "identity.toml";
const DIRECTORY: &str = "format";
const CLUSTER: &str = "cluster_format";

/// The format of a data directory, known to this release or not. Changes nothing.
///
/// # Errors
/// [`DataDirError::Unusable`] or [`DataDirError::Damaged`] if it cannot be read.
pub fn read(data_dir: &Path) -> Result<u32, DataDirError> {
    let path = data_dir.join(IDENTITY);
    let text = fs::read_to_string(&path).map_err(|source| unusable(&path, source))?;
    parse(data_dir, &text).map(|(format, _)| format)
}

/// The format, and the other fields.
fn parse(root: &Path, text: &str) -> Result<(u32, toml::Table), DataDirError> {
    let mut table: toml::Table =
        text.parse().map_err(|error: toml::de::Error| damaged(root, &error))?;
    let format = table.remove(DIRECTORY).as_ref().and_then(number);
    Ok((format.ok_or_else(|| damaged(root, &"no format"))?, table))
}

fn number(value: &toml::Value) -> Option<u32> {
    u32::try_from(value.as_integer()?).ok().filter(|format| *format > 0)
}

fn damaged(root: &Path, reason: &dyn std::fmt::Display) -> DataDirError {
    DataDirError::Damaged { path: root.join(IDENTITY), reason: reason.to_string() }
}

/// The `identity.toml` of a data directory that this process has locked.
#[derive(Debug)]
pub struct IdentityFile {
    root: PathBuf,
    identity: Identity,
    /// The formats of the directory and of the cluster, as they are on disk.
    formats: Mutex<(u32, u32)>,
}

impl IdentityFile {
    /// Writes a new one, in which the directory and the cluster have this format.
    pub(crate) fn create(
        root: &Path,
        identity: Identity,
        format: u32,
    ) -> Result<Self, DataDirError> {
        let formats = Mutex::new((format, format));
        let file = Self { root: root.to_owned(), identity, formats };
        file.write(format, format)?;
        Ok(file)
    }

    /// Takes the text of an existing one.
    pub(crate) fn parse(root: &Path, text: &str) -> Result<Self, DataDirError> {
        let (found, mut table) = parse(root, text)?;
        let path = root.to_owned();
        // Before the other fields: those of another release may not be readable here.
        if found < OLDEST {
            return Err(DataDirError::OlderFormat { path, found });
        } else if NEWEST < found {
            return Err(DataDirError::NewerFormat { path, found });
        }
        let cluster = table.remove(CLUSTER).map_or(Some(OLDEST), |value| number(&value));
        let cluster = cluster.filter(|cluster| (OLDEST..=found).contains(cluster));
        let cluster = cluster.ok_or_else(|| damaged(root, &"cluster_format is out of range"))?;
        let identity = table.try_into().map_err(|error: toml::de::Error| damaged(root, &error))?;
        Ok(Self { root: path, identity, formats: Mutex::new((found, cluster)) })
    }

    /// The owner of the directory.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The formats of a node with this `cluster.format_max`. The setting cannot lower a format.
    pub fn formats(&self, format_max: Option<u32>) -> NodeFormats {
        let (directory, cluster) = *self.formats.lock().unwrap_or_else(PoisonError::into_inner);
        let allowed = format_max.unwrap_or(NEWEST).clamp(directory, NEWEST);
        NodeFormats { allowed, directory, cluster }
    }

    /// Raises the formats on disk to at least these. Blocks.
    ///
    /// # Errors
    /// [`DataDirError`] if the file cannot be replaced.
    pub fn raise(&self, to: NodeFormats) -> Result<(), DataDirError> {
        let mut formats = self.formats.lock().unwrap_or_else(PoisonError::into_inner);
        let next = (formats.0.max(to.directory), formats.1.max(to.cluster));
        if next != *formats {
            self.write(next.0, next.1)?;
            *formats = next;
            tracing::info!(directory = next.0, cluster = next.1, "the data format has risen");
        }
        Ok(())
    }

    fn write(&self, directory: u32, cluster: u32) -> Result<(), DataDirError> {
        let mut text = format!("{DIRECTORY} = {directory}\n");
        // Releases of the oldest format refuse fields that they do not know.
        if OLDEST < directory {
            text += &format!("{CLUSTER} = {cluster}\n");
        }
        text += &toml::to_string(&self.identity).expect("plain data");
        replace(&self.root, IDENTITY, text.as_bytes())
    }
}
