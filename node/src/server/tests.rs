//! A whole node in the test's thread, whose driver the test can reach.

use starling_core::types::ConnectionId;
use starling_wire::{Header, Request, RequestId};

use super::*;

/// A node that stayed up without its core would hold its port and its data, and never answer again.
#[tokio::test]
async fn a_panic_in_any_task_that_feeds_the_core_ends_the_node() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    let anywhere = SocketAddr::from(([127, 0, 0, 1], 0));
    config.node.data_dir = folder.path().join("data");
    config.node.listen = anywhere.into();
    config.http.listen = Some(anywhere.into());
    config.kafka.listen = Some(anywhere.into());
    let data_dir = open(&mut config, &Resolver::default()).await.unwrap();
    let node = data_dir.identity().node;
    let files = settings::certificate_files(&config, node, false).unwrap();
    let loaded = tls::load_node(&files, node, wall_s()).unwrap();
    let (workers, _threads) = Workers::start(config.node.threads, 1).unwrap();
    let server =
        Server::start(&config, "", &loaded.credentials, &data_dir, Resolver::default(), workers);
    let server = server.await.unwrap();
    let driver = server.driver.clone();

    let local = LocalSet::new();
    // No listener has registered this request, so its answer breaks an invariant of the driver.
    let request = RequestId::default();
    let header = Header { request, attempt: 0, timeout_ms: 1_000, epoch: 0, observed: 0, until: 0 };
    let request = Request::Release;
    let unregistered = Input::Request { connection: ConnectionId(1), id: 99, header, request };
    local.spawn_local(async move { driver.feed(unregistered) });
    let certificates = CertificateFiles::new(files, node, &loaded);
    let served = server.serve(certificates, std::future::pending(), std::future::pending());
    let ended = local.run_until(tokio::time::timeout(Duration::from_secs(20), served)).await;
    assert!(matches!(ended, Ok(Err(NodeError::CoreCrashed))), "{ended:?}");
}
