//! One core with a real storage engine on a simulated disk; its peers are played by the tests.

mod codes;
mod coordination;
mod floors;
mod health;
mod imports;
mod limits;
mod logs;
mod members;
mod messages;
mod peers;
mod rig;
mod tail;
mod time;
mod transcripts;
