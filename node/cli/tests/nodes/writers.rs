//! [`Writers`]: clients that keep writing while a test changes their keyspace.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::future::join_all;
use starling_client::{Change, Client, ClientError, Keyspace, TlsFiles};
use tokio::sync::oneshot;

use crate::harness::cluster::Cluster;
use crate::harness::{in_time, until};

/// Each writer puts the numbers from 0 on into a key of its own, until its keyspace is read-only.
pub(crate) struct Writers {
    shared: Arc<Shared>,
    ended: oneshot::Receiver<Acknowledged>,
}

#[derive(Default)]
struct Shared {
    written: [AtomicUsize; 8],
    must_stop: AtomicBool,
}

impl Shared {
    async fn write(&self, keyspace: &Keyspace, writer: usize) -> (String, u64) {
        let key = format!("writer/{writer}");
        let mut count = 0;
        while !self.must_stop.load(Ordering::Relaxed) {
            match keyspace.put(key.clone(), count.to_string()).await {
                Ok(_) => count += 1,
                Err(error) if is_refused_as_read_only(&error) => break,
                Err(error) => panic!("{key}: {error}"),
            }
            self.written[writer].fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        (key, count)
    }
}

/// Whether the last attempt of a write was refused as read-only.
///
/// If the previous attempt got no answer, the client reports an unknown outcome (G32). Nodes refuse a
/// retry only after they have searched the sealed log for the write, so the write has no event.
fn is_refused_as_read_only(error: &ClientError) -> bool {
    error.wire().is_some_and(|refusal| ClientError::Refused(refusal.clone()).is_read_only())
}

impl Writers {
    /// They run on a thread of their own, because a test's commands block its thread.
    pub(crate) async fn start(cluster: &Cluster, name: &'static str) -> Self {
        let config = cluster.client_config(&TlsFiles::of_client(&cluster.data_dir(1).join("tls")));
        let (end, ended) = oneshot::channel();
        let writers = Self { shared: Arc::default(), ended };
        let shared = Arc::clone(&writers.shared);
        let write = async move {
            let keyspace = Client::connect(config).await.unwrap().keyspace(name);
            let all = (0..8).map(|writer| shared.write(&keyspace, writer));
            let _ = end.send(Acknowledged(join_all(all).await.into_iter().collect()));
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        std::thread::spawn(move || runtime.block_on(write));
        writers.make_progress().await;
        writers
    }

    /// Waits until each writer has begun and finished another write.
    pub(crate) async fn make_progress(&self) {
        for written in &self.shared.written {
            let goal = written.load(Ordering::Relaxed) + 2;
            until(async || goal <= written.load(Ordering::Relaxed)).await;
        }
    }

    pub(crate) async fn stop(self) -> Acknowledged {
        self.shared.must_stop.store(true, Ordering::Relaxed);
        self.refused().await
    }

    /// Waits until each writer has been refused.
    pub(crate) async fn refused(self) -> Acknowledged {
        in_time(self.ended).await.expect("no writer fails")
    }
}

/// By key, how many puts were acknowledged.
pub(crate) struct Acknowledged(BTreeMap<String, u64>);

impl Acknowledged {
    pub(crate) fn count(&self) -> usize {
        usize::try_from(self.0.values().sum::<u64>()).unwrap()
    }

    /// Checks that the events have exactly the acknowledged puts, each key's in order.
    #[track_caller]
    pub(crate) fn assert_are<'a>(&self, events: impl IntoIterator<Item = &'a Change>) {
        let mut counts = BTreeMap::<String, u64>::new();
        for event in events.into_iter().filter(|event| event.key.starts_with(b"writer/")) {
            let key = String::from_utf8_lossy(&event.key).into_owned();
            let count = counts.entry(key).or_default();
            assert_eq!(event.version.payload, count.to_string(), "{event:?}");
            *count += 1;
        }
        assert_eq!(counts, self.0);
    }
}
