//! Stores the formats that the core has decided on, away from the network thread.

use std::sync::Arc;

use starling_core::format::NodeFormats;
use starling_core::types::Input;

use super::Driver;
use crate::io::repeats::Repeats;

static NOT_KEPT: Repeats = Repeats::new();

/// Raises the formats of the data directory, and tells the core. Returns whether that has worked.
pub(super) async fn keep(driver: &Driver, formats: NodeFormats) -> bool {
    let file = Arc::clone(&driver.config().identity);
    let raised = tokio::task::spawn_blocking(move || file.raise(formats)).await;
    match raised {
        Ok(Ok(())) => {
            // First, so that no older release gets a message of the new format.
            driver.refuse_older_peers(formats);
            driver.feed(Input::FormatsKept(formats));
            return true;
        }
        Ok(Err(error)) => {
            if let Some(times) = NOT_KEPT.note(&error.to_string()) {
                tracing::warn!(%error, times, "cannot raise the data format");
            }
        }
        // The node is ending.
        Err(_) => {}
    }
    false
}
