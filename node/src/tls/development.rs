//! The certificates that a node creates for itself if it is given none.
//!
//! Two processes that create them in the same directory at once end up with one authority.

use std::fs;
use std::path::Path;

use starling_clock::NodeId;

use super::files::{lock, write_pair};
use super::{
    AUTHORITY_CERT, AUTHORITY_PAIR, Authority, CLIENT_CERT, CLIENT_PAIR, NODE_CERT, NODE_PAIR,
    PairNames, TlsError,
};

/// Hosts in development certificates.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Creates the development certificates that `dir` lacks: an authority, the node's certificate, and
/// one for a client called `development`.
///
/// # Errors
/// [`TlsError`]. Existing files are neither changed nor checked.
pub fn ensure_development(
    dir: &Path,
    cluster: &str,
    node: NodeId,
    now_s: u64,
) -> Result<(), TlsError> {
    let _lock = lock(dir)?;
    let missing = |name: &str| !dir.join(name).exists();
    if !missing(NODE_CERT) && !missing(AUTHORITY_CERT) {
        return Ok(());
    }
    let authority = if missing(AUTHORITY_CERT) && missing(NODE_CERT) {
        // A crash between the two leaves a key without its certificate, which has signed nothing.
        remove_orphan(dir, AUTHORITY_PAIR)?;
        Authority::create_locked(dir, cluster, now_s)?
    } else {
        Authority::open(dir)?
    };
    if missing(CLIENT_CERT) {
        remove_orphan(dir, CLIENT_PAIR)?;
        let issued = authority.issue_client("development", now_s)?;
        write_pair(dir, CLIENT_PAIR, &issued)?;
    }
    remove_orphan(dir, NODE_PAIR)?;
    write_pair(dir, NODE_PAIR, &authority.issue_node(node, &LOCAL_HOSTS, now_s)?)
}

fn remove_orphan(dir: &Path, names: PairNames) -> Result<(), TlsError> {
    let path = dir.join(names.key);
    if dir.join(names.cert).exists() || !path.exists() {
        return Ok(());
    }
    fs::remove_file(&path).map_err(|source| TlsError::Unwritable { path, source })
}
