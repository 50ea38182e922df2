//! The tutorial's shop in Rust. `client/scenarios` runs those in other languages.

use crate::harness::cluster::Cluster;

#[expect(dead_code, reason = "its main function")]
#[path = "../../../../client/examples/shop.rs"]
mod example;

#[tokio::test]
async fn it_sells_ships_and_forgets() {
    let cluster = Cluster::start(&[]);
    let report = Box::pin(example::run(&cluster.client().await)).await.unwrap();
    assert_eq!(report, "{\"stock\":0,\"shipped\":40}\n20 orders in Oslo\n10 without Ada's");
}
