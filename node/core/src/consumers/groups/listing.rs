//! Lists all consumer groups, by a scan over the records of their terms.

use starling_wire::codec::Text;
use starling_wire::{ErrorCode, GroupResponse, Response};

use super::records;
use super::tasks::Context;
use crate::consumers::state_table::scan;

/// Answers a client's request for all groups.
pub(super) async fn list(mut cx: Context) -> Response {
    let mut names = Vec::new();
    if let Err(response) = read_names(&mut cx, &mut names).await {
        return response;
    }
    names.sort_unstable();
    Response::Group(GroupResponse::Groups(names.into_iter().map(Text).collect()))
}

/// Appends the names of all groups, in no order. If a page cannot be read, returns the response to
/// that request, and `names` has the earlier pages.
#[expect(clippy::result_large_err, reason = "the caller sends the response on as it is")]
pub(super) async fn read_names(cx: &mut Context, names: &mut Vec<String>) -> Result<(), Response> {
    let mut cursor = None;
    loop {
        match cx.request(scan(records::term_key("").into(), cursor)).await {
            Response::Page { rows, cursor: next } => {
                names.extend(records::group_names(&rows));
                cursor = next;
            }
            // Nobody has had a group yet.
            Response::Error(error) if error.code == ErrorCode::KeyspaceUnknown => return Ok(()),
            other => return Err(other),
        }
        if cursor.is_none() {
            return Ok(());
        }
    }
}
