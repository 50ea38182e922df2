//! Starling's use of QUIC, for clients and nodes: TLS, endpoints and frames. `PROTOCOL.md`
//! describes it.
//!
//! Architecture invariant: only this module knows the settings of quinn, and it does not know what
//! the body of a frame means.

pub mod dial;
pub mod endpoint;
pub mod frame;
mod local;
pub mod outbox;
mod revocation;
pub mod tls;

pub use dial::{DialError, Resolver, dial};
pub use endpoint::{KeptKeys, TransportOptions, bind, bind_on, client_config, server_config};
pub use frame::{
    BudgetShare, FrameError, FrameReader, LargeFrame, LargeFrameBudget, LargeFrameHead, write_frame,
};
pub use local::{LocalNode, Served};
pub use outbox::{OUTBOX_SIZE_DEFAULT, Outbox, PushError};
pub use starling_client_core::retry::Caller;
pub use starling_wire::frame::{
    FRAME_SIZE_MAX, Frame, FrameDecoder, FrameKind, HEADER_SIZE, SHARED_FRAME_SIZE_MAX,
    encode_frame,
};
pub use tls::{
    Credentials, PeerIdentity, TlsError, TlsFiles, TlsPem, is_other_protocol, negotiated_protocol,
};
