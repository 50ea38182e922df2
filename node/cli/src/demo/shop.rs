//! The demo's data and load: a made-up shop with one bestseller, and two consumers of its orders.

use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use starling_client::{Client, ClientError, ErrorKind, KeyspaceSettings};
use starling_node::io::time::Clock;
use tokio::time::sleep;

const COLOURS: [&str; 8] = ["red", "green", "blue", "yellow", "black", "white", "grey", "orange"];
const THINGS: [&str; 8] = ["kettle", "lamp", "chair", "mug", "scarf", "clock", "rug", "bicycle"];
const PRODUCTS: usize = COLOURS.len() * THINGS.len();
const BESTSELLER: usize = 2;
/// A product that sells out is restocked to this many.
const STOCK: usize = 500;
/// Reads of a product for each order of it.
const VIEWS: usize = 5;
/// Pause between orders. Each has three events.
const ORDER_PAUSE: Duration = Duration::from_millis(200);
/// What the group that lags takes for each event.
const ANALYSIS: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Creates the keyspaces and the products, as soon as the new cluster takes writes.
pub(super) async fn stock(client: &Client, timeout: Duration) -> Result<(), ClientError> {
    let clock = Clock::start();
    let has_time = || Duration::from_micros(clock.mono().0) < timeout;
    let attempt = async || {
        for name in ["products", "orders"] {
            let settings = KeyspaceSettings { name: name.into(), ..KeyspaceSettings::default() };
            client.create_keyspace(settings).await?;
        }
        try_join_all((0..PRODUCTS).map(|product| put_product(client, product, 0))).await
    };
    loop {
        match attempt().await {
            Err(error) if passes(&error) && has_time() => sleep(RETRY_PAUSE).await,
            done => return done.map(drop),
        }
    }
}

/// Takes and consumes orders. Returns only on an error that does not pass by itself.
pub(super) async fn trade(client: &Client) -> Result<(), ClientError> {
    let (mut order, mut sold) = (0, [0; PRODUCTS]);
    let orders = repeat(ORDER_PAUSE, async || {
        order += 1;
        // Three of four orders are for the bestseller; the others go through all products.
        let product = if order % 4 == 0 { order / 4 % PRODUCTS } else { BESTSELLER };
        sold[product] += 1;
        sell(client, order, product, sold[product]).await
    });
    let shipping = consume(client, "shipping", Duration::ZERO);
    tokio::try_join!(orders, shipping, consume(client, "analytics", ANALYSIS)).map(drop)
}

async fn sell(
    client: &Client,
    order: usize,
    product: usize,
    sold: usize,
) -> Result<(), ClientError> {
    for _ in 0..VIEWS {
        client.keyspace("products").get(key_of(product)).await?;
    }
    put_product(client, product, sold).await?;
    for status in ["placed", "paid", "shipped"] {
        let value = json!({ "product": key_of(product), "status": status });
        client.keyspace("orders").put(format!("order/{order:06}"), value.to_string()).await?;
    }
    Ok(())
}

async fn put_product(client: &Client, product: usize, sold: usize) -> Result<(), ClientError> {
    let value =
        json!({ "price": 5 + product * 7 % 90, "stock": STOCK - sold % STOCK, "sold": sold });
    client.keyspace("products").put(key_of(product), value.to_string()).await.map(drop)
}

fn key_of(product: usize) -> String {
    format!("product/{}-{}", COLOURS[product % COLOURS.len()], THINGS[product / COLOURS.len()])
}

async fn consume(client: &Client, group: &str, each: Duration) -> Result<(), ClientError> {
    repeat(RETRY_PAUSE, async || {
        let mut events = client.keyspace("orders").group(group).join().await?;
        loop {
            events.next().await?;
            sleep(each).await;
        }
    })
    .await
}

async fn repeat(
    pause: Duration,
    mut step: impl AsyncFnMut() -> Result<(), ClientError>,
) -> Result<(), ClientError> {
    loop {
        match step().await {
            Err(error) if !passes(&error) => return Err(error),
            _ => sleep(pause).await,
        }
    }
}

/// Whether the same request may succeed later, as during a start or a change of the ring.
fn passes(error: &ClientError) -> bool {
    error.kind() != ErrorKind::ChangeRequest
}
