//! The basis of all five logs (write-ahead log, change log, hints, runs and archive): numbered
//! records, batched into frames, in segments.

mod frame;
mod frame_cache;
mod frames;
mod holes;
mod inspect;
mod log_write;
mod past_damage;
mod pick;
mod pieces;
mod reader;
mod record_log;
mod recover;
mod segment;
mod shared;

#[cfg(test)]
pub(crate) use frame::FRAME_LAYOUT;
pub(crate) use frame::encode_frame;
pub(crate) use frame::{
    FRAME_HEADER_SIZE, FRAME_RECORDS_TARGET, FrameHead, FrameRef, Packing, Record, Stretch,
    compressed, pack_frame,
};
#[cfg(feature = "fuzzing")]
pub(crate) use frame::{decode_frame, find_proof};
pub(crate) use frame_cache::FrameCache;
pub(crate) use holes::{End, GivenUp, segments_in};
pub(crate) use inspect::{
    Filler, LogExtent, LogItem, first_change, log_end, walk_log, walk_log_with_filler, walk_segment,
};
pub(crate) use log_write::LogWrite;
pub(crate) use past_damage::PastDamage;
pub(crate) use pieces::Pieces;
pub(crate) use reader::{Kept, LogReader};
pub(crate) use record_log::{LogOptions, LogSegment, Mark, RecordLog};
pub(crate) use recover::{Recovered, recover};
#[cfg(test)]
pub(crate) use segment::SEGMENT_LAYOUT;
pub(crate) use segment::encode_segment_header;
pub(crate) use segment::{
    LogKind, Segment, SegmentHead, Use, list_segments, parse_segment_name, remove_durably,
    segment_path, spare_path, write_failed,
};
