//! The names of the subdirectories that several layers refer to. DO NOT CHANGE them: they are on disk.

pub(crate) const ARCHIVE_DIR: &str = "archive";
pub(crate) const CHANGES_DIR: &str = "changes";
pub(crate) const TABLES_DIR: &str = "tables";
