//! Asks a person before something is lost for good.

use std::io::{self, IsTerminal, Write};

/// Whether there is a person to ask.
pub(crate) fn is_possible() -> bool {
    io::stdin().is_terminal()
}

/// Shows a warning, and returns whether the person then types the `name` of the `thing`.
pub(crate) async fn by_name(warning: &str, thing: &str, name: &str) -> bool {
    // If standard error is closed, the question stays unanswered.
    let _ = write!(io::stderr(), "{warning}\nType the name of the {thing} to confirm: ");
    // The connection stays alive while the user thinks.
    let typed = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await;
    matches!(typed, Ok(Some(Ok(typed))) if typed.trim() == name)
}
