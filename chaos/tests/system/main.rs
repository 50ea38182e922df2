//! Clusters of real processes under faults. `scripts/test system` runs these.

mod disks;
mod end_to_end;
mod keep_stamps;
mod large_values;
mod life;
mod progress;
mod read_model;
mod real;
mod round_trips;
mod scenarios;
mod streams;
mod verify;
