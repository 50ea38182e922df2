//! The tutorial's shop: it sells lamps, ships them through a queue, finds orders by city, and forgets a customer.
//!
//! Run it while a node is up:
//! `cargo run -p starling-client --example shop -- 127.0.0.1:7400 starling-data/tls`

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::path::Path;

use starling_client::{
    Action, Client, ClientConfig, Credentials, Job, Keyspace, KeyspaceSettings, TlsFiles,
    UpdateError,
};

type Outcome<T> = Result<T, Box<dyn Error>>;

const LAMPS: usize = 40;
const CUSTOMERS: [(&str, &str); 4] =
    [("ada", "Oslo"), ("bob", "Oslo"), ("cy", "Rome"), ("di", "Lima")];

async fn sell(products: &Keyspace, orders: &Keyspace) -> Outcome<()> {
    for (number, (customer, city)) in (0..LAMPS).zip(CUSTOMERS.iter().cycle()) {
        products.update("lamp").add("stock", -1).min("stock", 0).await?;
        let order = orders.append(format!("{customer}/{number}")).expect(None);
        order.event(format!(r#"{{"product":"lamp","city":"{city}"}}"#)).await?;
    }
    Ok(())
}

async fn ship(products: Keyspace, job: Job) -> Result<(), UpdateError> {
    let order = &job.change().version;
    if order.action == Action::Put {
        // After a crash a job may come again. Under the same id, it still counts once.
        products.update("lamp").add("shipped", 1).repeating(order.request).await?;
    }
    Ok(())
}

/// Returns the report.
pub(crate) async fn run(client: &Client) -> Outcome<String> {
    let names = ["shop-products", "shop-orders"];
    for name in names {
        client
            .create_keyspace(KeyspaceSettings {
                name: name.into(),
                conditional_only: true,
                ..Default::default()
            })
            .await?;
    }
    let [products, orders] = names.map(|name| client.keyspace(name));
    orders.index("by-city").create("city").await?;
    products.update("lamp").add("stock", LAMPS).await?;
    sell(&products, &orders).await?;
    let counters = products.clone();
    let worker = orders.queue("shop-shipping").worker().concurrency(2).until_empty();
    Box::pin(worker.run(move |job| ship(counters.clone(), job))).await?;
    let lamp = products.get("lamp").await?.ok_or("there is no lamp")?.payload;
    let in_oslo = || orders.index("by-city").query().equal_to("Oslo").collect();
    let before = in_oslo().await?.len();
    orders.erase_prefix("ada/").await?;
    let after = in_oslo().await?.len();
    for name in names {
        client.drop_keyspace(name).await?;
    }
    Ok(format!("{}\n{before} orders in Oslo\n{after} without Ada's", str::from_utf8(&lamp)?))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let tls = arguments.next().unwrap_or_else(|| "starling-data/tls".to_owned());
    let credentials = Credentials::from_files(&TlsFiles::of_client(Path::new(&tls)))?;
    let client = Client::connect(ClientConfig::new([address], credentials)).await?;
    println!("{}", Box::pin(run(&client)).await?);
    client.close().await;
    Ok(())
}
