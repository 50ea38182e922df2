//! Consumer groups: programs that share the partitions of keyspaces among them.
//!
//! One node coordinates a group. It decides who is a member, and keeps the offsets up to which the
//! group has processed each partition. Members agree on their assignment themselves: the node
//! passes on what the leader among them decides, as in Kafka's protocol.

use crate::codec::{Blob, List, Text, WireNode};
use bincode::{BorrowDecode, Encode};

/// A way to assign partitions that a member knows.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct GroupProtocol {
    /// Its name.
    pub name: Text,
    /// What the leader needs to know of the member, such as the keyspaces that it wants.
    pub metadata: Blob,
}

/// A group's committed offset in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct GroupOffset {
    /// The name of the keyspace.
    pub keyspace: Text,
    /// The id of the keyspace. The offsets of a dropped keyspace do not apply to a new one of the
    /// same name.
    pub id: u64,
    /// The partition.
    pub partition: u32,
    /// The next offset to process.
    pub offset: u64,
    /// Metadata that the member stored with the offset.
    pub note: Text,
}

/// A request about a group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum GroupRequest {
    /// Become a member, or remain one in the next generation. Answered when all members are there.
    Join {
        /// The member's id; empty for a new member.
        member: Text,
        /// A name that outlives the member's process: its successor takes its place.
        instance: Option<Text>,
        /// The client's name, for people.
        client: Text,
        /// What the group is for. The same for all members.
        kind: Text,
        /// At least one, preferred ones first.
        protocols: List<GroupProtocol>,
        /// The member is removed if nothing is heard of it for this long, in milliseconds.
        session_ms: u32,
        /// How long it may take to join again when the members change, in milliseconds.
        rebalance_ms: u32,
    },
    /// Get the member's assignment. The leader sends those of all.
    Sync {
        /// The member's id.
        member: Text,
        /// The generation that it belongs to.
        generation: u32,
        /// By member; empty unless it is the leader.
        assignments: List<(Text, Blob)>,
    },
    /// Remain a member.
    Heartbeat {
        /// The member's id.
        member: Text,
        /// The generation that it belongs to.
        generation: u32,
    },
    /// Leave the group.
    Leave {
        /// The member's id; empty if only its instance is known.
        member: Text,
        /// Its instance, if it has one.
        instance: Option<Text>,
    },
    /// Remember how far the group is.
    Commit {
        /// The member and its generation; `None`: who is no member, which only works while there
        /// are none.
        member: Option<(Text, u32)>,
        /// The offsets.
        offsets: List<GroupOffset>,
    },
    /// Show how far the group is.
    Offsets,
    /// Show the members.
    Describe,
    /// Forget the group and its offsets, unless it has members.
    Delete,
    /// List all groups. The request's group is ignored.
    List,
    /// Get an id for a new member, which then joins with that id. So the member can leave the group
    /// even before its `Join` is answered.
    Introduce {
        /// The client's name, for people.
        client: Text,
        /// How long the id stays valid without a `Join`, in milliseconds.
        session_ms: u32,
    },
    /// Show where the logs of a keyspace began when the group first committed in it.
    Start {
        /// The id of the keyspace.
        keyspace: u64,
    },
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct GroupMember {
    /// The id of the member.
    pub member: Text,
    /// The member's instance name, which survives restarts, if it has one.
    pub instance: Option<Text>,
    /// The client's name.
    pub client: Text,
    /// The metadata that the member sent for the group's assignment protocol.
    pub metadata: Blob,
    /// The member's encoded assignment; empty in the answer to [`GroupRequest::Join`].
    pub assignment: Blob,
}

/// The state of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// The group is waiting for its members to join.
    Joining,
    /// The group's leader is assigning the partitions.
    Assigning,
    /// The members are processing their partitions.
    Stable,
}

/// Why a request about a group was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum GroupRefusal {
    /// This node does not coordinate the group. Holds the node that does, or `None` if that is
    /// unknown or no node can.
    Moved(Option<WireNode>),
    /// The group has no such member, or no longer has it: join as a new member.
    UnknownMember,
    /// The member belongs to an earlier generation: join again.
    OldGeneration,
    /// The members are changing: join again.
    Rebalancing,
    /// The group is of another kind, or has no assignment protocol in common with the member.
    OtherProtocol,
    /// Another process has taken over the member's instance: stop.
    Replaced,
    /// The group has members.
    NotEmpty,
    /// The group does not exist.
    UnknownGroup,
    /// The group has reached its maximum number of members.
    Full,
}

/// The answer to a [`GroupRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum GroupResponse {
    /// The client is a member.
    Joined {
        /// Its id.
        member: Text,
        /// The generation, which grows whenever the members change.
        generation: u32,
        /// The id of the leader.
        leader: Text,
        /// The name of the protocol by which the leader assigns.
        protocol: Text,
        /// All members, for the leader; empty for others.
        members: List<GroupMember>,
    },
    /// The member's assignment.
    Assigned(Blob),
    /// It is done.
    Done,
    /// How far the group is.
    Offsets(List<GroupOffset>),
    /// The group.
    Described {
        /// What it is doing.
        state: GroupState,
        /// What it is for.
        kind: Text,
        /// The name of its protocol.
        protocol: Text,
        /// Its members.
        members: List<GroupMember>,
    },
    /// Nothing was done.
    Refused(GroupRefusal),
    /// The names of all groups.
    Groups(List<Text>),
    /// The id of a new member.
    Introduced(Text),
    /// For each partition, the time of its oldest event when the group began, in milliseconds since
    /// the Unix epoch. Empty if no log had lost events by then, or that is not known.
    Start(List<u64>),
}
