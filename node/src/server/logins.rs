//! Makes the cluster require logins once all members have `access.enabled`, and logs it if this node
//! lacks the setting then.
//!
//! Invariants:
//!
//! - A node proposes the requirement only against the decision that it has found at its start. So
//!   once an admin has lifted the requirement, it stays lifted while the nodes are restarted without
//!   the setting.
//! - A member that does not answer, or runs an older release, counts as lacking the setting.

use std::time::Duration;

use starling_client::{Client, ClientConfig};
use starling_clock::Backoff;
use starling_wire::{Request, Response};

use crate::access::Principal;
use crate::access::requirement::UNMET;
use crate::handle::{Handle, Member, Snapshot, header};
use crate::listeners::Context;
use crate::status::settings::has_logins;

/// The pauses between the attempts to store the requirement.
const RETRY: Backoff = Backoff::new(250, 30_000);
/// Timeout for asking all members.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
const PROPOSAL_TIMEOUT_MS: u32 = 5000;
/// How long the members may take to learn that the connections have ended.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Runs until there is nothing more to do.
pub(super) async fn watch(context: Context) {
    if context.handle.access().is_enabled() {
        require_once_all_agree(&context).await;
    } else {
        log_refusals(&context.handle).await;
    }
}

async fn log_refusals(handle: &Handle) {
    let requirement = handle.access().requirement();
    loop {
        requirement.until(|logins| logins.are_required).await;
        tracing::error!("{UNMET}");
        requirement.until(|logins| !logins.are_required).await;
        tracing::warn!("the cluster no longer requires logins: this node serves all clients");
    }
}

/// Returns `None` if the node stops first.
async fn require_once_all_agree(context: &Context) -> Option<()> {
    let handle = &context.handle;
    let requirement = handle.access().requirement();
    handle.until(|snapshot| snapshot.knows_all_keyspaces).await?;
    requirement.until(|_| true).await;
    let found = requirement.get();
    let is_due = || requirement.get() == found && found.is_some_and(|it| !it.are_required);
    let mut pauses = RETRY.pauses();
    while is_due() {
        handle.until(can_all_be_asked).await?;
        if is_due() && have_all_peers_the_setting(context).await && is_due() {
            let request = Request::RequireLogins(true);
            let answer = handle.request(&Principal::Node, header(PROPOSAL_TIMEOUT_MS), request);
            if let Response::LoginsSet { .. } = answer.await.ok()? {
                tracing::info!("all members have access.enabled: the cluster now requires logins");
                break;
            }
        }
        tokio::time::sleep(pauses.next_pause()).await;
    }
    Some(())
}

fn can_all_be_asked(snapshot: &Snapshot) -> bool {
    snapshot.features().has_login_requirement()
        && snapshot.members.iter().all(|member| member.state.health.is_reachable)
}

async fn have_all_peers_the_setting(context: &Context) -> bool {
    let snapshot = context.handle.snapshot();
    let peers: Vec<&Member> =
        snapshot.members.iter().filter(|member| member.node != snapshot.node).collect();
    if peers.is_empty() {
        return true;
    }
    let credentials = context.credentials.borrow().clone();
    let mut config = ClientConfig::new(peers.iter().map(|peer| peer.address.as_str()), credentials);
    config.resolver = context.resolver.clone();
    let Ok(client) = Box::pin(Client::connect(config)).await else { return false };
    let all = async {
        for peer in &peers {
            let health = client.health_at(peer.node, &peer.address).await;
            if !health.is_ok_and(|health| health.is_some_and(|health| has_logins(&health))) {
                return false;
            }
        }
        true
    };
    let have_all = tokio::time::timeout(ASK_TIMEOUT, all).await.unwrap_or(false);
    // If a member misses it, the connection times out there.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, client.close()).await;
    have_all
}
