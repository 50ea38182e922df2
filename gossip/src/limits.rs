//! All bounds of this crate, with the asserts between them.
//!
//! Invariants:
//!
//! - Decoding a message takes at most a small multiple of its own size, which is bounded here.
//! - Any valid node state fits a datagram together with a probe or an ack.
//!
//! Timings are settings, not bounds: see `config.rs`.

/// Largest datagram, in bytes: fits one QUIC packet on any path, even before path MTU discovery.
pub const DATAGRAM_SIZE_MAX: usize = 1_150;
/// Largest push-pull request or answer, in bytes. A node that knows more sends a different window
/// each time.
pub const PUSH_PULL_SIZE_MAX: usize = 4 << 20;
/// Maximum size of the members in a push-pull, in bytes, so that registers are never starved.
pub const PUSH_PULL_MEMBERS_SIZE_MAX: usize = 2 << 20;

/// Maximum number of known members, including the node itself. Further ones are ignored.
pub const MEMBERS_MAX: usize = 16_384;
/// Maximum number of known registers. Further ones are refused.
pub const REGISTERS_MAX: usize = 4_096;

/// Longest [`crate::NodeState::address`], in bytes.
pub const ADDRESS_SIZE_MAX: usize = 255;
/// Longest [`crate::NodeState::zone`], in bytes.
pub const ZONE_SIZE_MAX: usize = 64;
/// Longest [`crate::NodeState::software`], in bytes.
pub const SOFTWARE_SIZE_MAX: usize = 32;
/// Longest [`crate::NodeState::extra`], in bytes.
pub const EXTRA_SIZE_MAX: usize = 256;
/// Longest [`crate::Register::name`], in bytes; the shortest is one byte.
pub const REGISTER_NAME_SIZE_MAX: usize = 128;
/// Longest [`crate::Register::value`], in bytes.
pub const REGISTER_VALUE_SIZE_MAX: usize = 1920 << 10;
/// Maximum encoded size of all registers, in bytes. A register that would exceed this is refused.
pub const REGISTERS_SIZE_MAX: usize = 32 << 20;

/// The greatest incarnation, which a node would reach only after nine years of a refutation every
/// microsecond. Greater ones are refused, so that nobody can push a node to a number that it cannot
/// exceed.
pub const INCARNATION_MAX: u64 = 1 << 48;
/// The greatest local health, Lifeguard's `S`: timeouts stretch to at most nine times their length.
pub const LOCAL_HEALTH_MAX: u32 = 8;

/// Maximum number of probes relayed for others at once. Further requests are dropped, like a lost
/// datagram.
pub(crate) const RELAYS_MAX: usize = 1_024;
/// Maximum number of names in one register pull. Those that do not fit into the answer come with later push-pulls.
pub(crate) const PULL_NAMES_MAX: usize = 8;
/// Maximum number of rumours in one datagram: the count is one byte.
pub(crate) const DATAGRAM_RUMOURS_MAX: usize = 255;
/// A push-pull that brings more new members than this is old news to most of the cluster: they are
/// not spread as rumours, only its sender is. Later push-pulls pass them on.
pub(crate) const BULK_MEMBERS: usize = 64;

/// UDP payload that every QUIC path supports, in bytes (RFC 9000, section 14).
const PACKET_SIZE_MIN: usize = 1_200;
/// QUIC's share of that: a short header with the longest connection id and packet number, the
/// cipher's tag, and the type and longest length of the datagram frame (RFC 9000, section 17.3.1;
/// RFC 9221, section 4).
const PACKET_OVERHEAD_MAX: usize = (1 + 20 + 4) + 16 + (1 + 8);

const _: () = assert!(DATAGRAM_SIZE_MAX + PACKET_OVERHEAD_MAX <= PACKET_SIZE_MIN);
const _: () = assert!(PUSH_PULL_MEMBERS_SIZE_MAX + (1 << 19) < PUSH_PULL_SIZE_MAX);
const _: () = assert!(ADDRESS_SIZE_MAX <= u8::MAX as usize);
const _: () = assert!(ZONE_SIZE_MAX <= u8::MAX as usize);
const _: () = assert!(SOFTWARE_SIZE_MAX <= u8::MAX as usize);
const _: () = assert!(REGISTER_NAME_SIZE_MAX <= u8::MAX as usize);
const _: () = assert!(EXTRA_SIZE_MAX <= u16::MAX as usize);
const _: () = assert!(REGISTER_VALUE_SIZE_MAX < PUSH_PULL_SIZE_MAX - PUSH_PULL_MEMBERS_SIZE_MAX);
