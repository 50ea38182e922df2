//! The memory that one node allocates for an operation. A copy of a batch needs a buffer, and so shows here.

use std::fmt::Write;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use futures_util::future::join_all;

use super::Rig;
use super::records::{batch, records};
use super::topics::create;
use crate::harness::in_time;
use crate::http::metrics;

const TRIES: u64 = 8;

/// Allocations and their bytes. Each is the least of several tries, as timers only add to them.
async fn allocated(rig: &Rig, mut work: impl AsyncFnMut()) -> [f64; 2] {
    let totals = async || {
        let all = metrics(&rig.node).await;
        [all["starling_allocations_total"], all["starling_allocated_bytes_total"]]
    };
    let (mut idle, mut busy) = ([f64::MAX; 2], [f64::MAX; 2]);
    for _ in 0..TRIES {
        let first = totals().await;
        work().await;
        // Reading the metrics allocates too, and more once the work has added series to them.
        let (second, third) = (totals().await, totals().await);
        busy = [0, 1].map(|it| busy[it].min(second[it] - first[it]));
        idle = [0, 1].map(|it| idle[it].min(third[it] - second[it]));
    }
    [0, 1].map(|it| busy[it] - idle[it])
}

/// The same for one of many requests, each about another key.
async fn allocated_for_each(rig: &Rig, request: impl AsyncFn(String)) -> [f64; 2] {
    let all = async || _ = join_all((0..500).map(|key| request(format!("{key:03}")))).await;
    allocated(rig, all).await.map(|total| total / 500.0)
}

/// 256 bytes that do not compress.
fn value(number: u32) -> String {
    (0..16).fold(String::new(), |mut text, part| {
        write!(
            text,
            "{:016x}",
            BuildHasherDefault::<DefaultHasher>::new().hash_one((number, part))
        )
        .unwrap();
        text
    })
}

#[tokio::test]
async fn a_batch_is_copied_a_few_times_and_its_records_need_no_allocations() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let values: Vec<_> = (0..3000).map(value).collect();
    let batch = batch(None, &values.iter().map(|it| (None, it.as_str())).collect::<Vec<_>>());
    let size = f64::from(u32::try_from(batch.len()).unwrap());
    for (format, copies) in [("original", 1.8), ("stamped", 3.0)] {
        create(&mut broker, format, 1, &[("starling.fetch.format", format)]).await;
        let produced =
            allocated(&rig, async || assert_eq!(broker.produce(format, 0, &batch).await.0, 0))
                .await;
        let fetch = async || {
            assert_eq!(
                records(broker.fetch(format, 0, (TRIES - 1) * 3000).await.unwrap()).len(),
                3000
            );
        };
        let fetched = allocated(&rig, fetch).await;
        assert!(produced[0] < 1000.0 && produced[1] < 4.5 * size, "{format}: {produced:?}");
        assert!(fetched[0] < 1000.0 && fetched[1] < copies * size, "{format}: {fetched:?}");
    }
}

#[tokio::test]
async fn puts_gets_and_short_scans_allocate_little() {
    let (rig, _) = Rig::start(&[]).await;
    let keyspace = rig.client().await.keyspace("default");
    let put = async |key| _ = in_time(keyspace.put(key, value(0))).await.unwrap();
    let get = async |key| _ = in_time(keyspace.get(key)).await.unwrap().unwrap();
    let scan = async |key| {
        let mut pages = keyspace.scan("").from(key).page_size(10).pages();
        in_time(pages.next()).await.unwrap().unwrap();
    };
    let put = allocated_for_each(&rig, put).await;
    let get = allocated_for_each(&rig, get).await;
    let scan = allocated_for_each(&rig, scan).await;
    assert!(put[0] < 27.0 && put[1] < 10_000.0, "{put:?}");
    assert!(get[0] < 24.0 && get[1] < 4_500.0, "{get:?}");
    assert!(scan[0] < 150.0 && scan[1] < 60_000.0, "{scan:?}");
}
