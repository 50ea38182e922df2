//! Gets that return only short values, so that a listener can have many in flight in little memory.

use starling_core::reads::SHORT_GETS;
use starling_wire::{Header, Request, Response};
use tokio::sync::oneshot;

use super::{Handle, Submission};
use crate::access::Principal;

impl Handle {
    /// Like [`Self::request`], for a get. The get fails rather than return a long value, and the
    /// caller then sends it again as an ordinary request.
    pub(crate) fn get_short(
        &self,
        who: &Principal,
        header: Header,
        get: Request,
    ) -> oneshot::Receiver<Response> {
        assert!(matches!(get, Request::Get { .. }), "only gets may bypass the audit trail");
        let (submission, answer) = Submission::awaited(header, get);
        if let Some(command) = self.admit(who, SHORT_GETS, submission) {
            self.inbox().push([command]);
        }
        answer
    }
}
