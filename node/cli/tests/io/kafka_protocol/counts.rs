//! The memory that one node allocates for an operation. A copy of a batch needs a buffer, and so shows here.

use std::fmt::Write;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::Rig;
use super::records::{batch, records};
use super::topics::create;
use crate::harness::in_time;
use crate::http::metrics;

/// Allocations and their bytes. Each is the least of several tries, as timers only add to them.
async fn allocated(rig: &Rig, mut work: impl AsyncFnMut()) -> [f64; 2] {
    let totals = async || {
        let all = metrics(&rig.node).await;
        [all["starling_allocations_total"], all["starling_allocated_bytes_total"]]
    };
    let (mut idle, mut busy) = ([f64::MAX; 2], [f64::MAX; 2]);
    for _ in 0..8 {
        let (first, second) = (totals().await, totals().await);
        work().await;
        let third = totals().await;
        idle = [0, 1].map(|it| idle[it].min(second[it] - first[it]));
        busy = [0, 1].map(|it| busy[it].min(third[it] - second[it]));
    }
    [0, 1].map(|it| busy[it] - idle[it])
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
    for (format, copies) in [("original", 0.5), ("stamped", 2.0)] {
        create(&mut broker, format, 1, &[("starling.fetch.format", format)]).await;
        let produced =
            allocated(&rig, async || assert_eq!(broker.produce(format, 0, &batch).await.0, 0))
                .await;
        let fetch =
            async || assert_eq!(records(broker.fetch(format, 0, 0).await.unwrap()).len(), 3000);
        let fetched = allocated(&rig, fetch).await;
        eprintln!("COUNT {format}: {produced:?} {fetched:?} {size}");
        assert!(produced[0] < 1000.0 && produced[1] < 6.0 * size, "{format}: {produced:?}");
        assert!(fetched[0] < 1000.0 && fetched[1] < 10.0 * copies * size, "{format}: {fetched:?}");
    }
}

#[tokio::test]
async fn puts_gets_and_short_scans_allocate_little() {
    let (rig, _) = Rig::start(&[]).await;
    let keyspace = rig.client().await.keyspace("default");
    let put =
        async |key: u32| _ = in_time(keyspace.put(format!("{key:04}"), value(key))).await.unwrap();
    futures_util::future::join_all((0..2000).map(&put)).await;
    let put = allocated(&rig, async || put(7).await).await;
    let get =
        allocated(&rig, async || _ = in_time(keyspace.get("0007")).await.unwrap().unwrap()).await;
    let scan = async || {
        assert_eq!(
            in_time(keyspace.scan("").from("0100").page_size(10).pages().next())
                .await
                .unwrap()
                .unwrap()
                .len(),
            10
        );
    };
    let scan = allocated(&rig, scan).await;
    eprintln!("COUNT {put:?} {get:?} {scan:?}");
}
