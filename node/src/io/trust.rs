//! Notices that the other end of an open connection is no longer trusted.

use starling_client::transport::Credentials;
use tokio::sync::watch;

/// Waits for new credentials of which `accepts` is false.
pub(crate) async fn distrusted(
    mut credentials: watch::Receiver<Credentials>,
    accepts: impl Fn(&Credentials) -> bool,
) {
    while credentials.changed().await.is_ok() {
        if !accepts(&credentials.borrow_and_update()) {
            return;
        }
    }
    std::future::pending::<()>().await;
}
