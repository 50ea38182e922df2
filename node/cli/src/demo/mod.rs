//! `starling demo`: a cluster to look at, which leaves nothing behind.

mod cluster;
mod shop;

use std::io;
use std::time::Duration;

use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::client::{ConnectArgs, interrupt};
use super::output::Out;
use super::{Failure, status};
use cluster::{Cluster, Layout, NEXT_NODE};

/// Timeout for the nodes to start, and for each request.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Runs the demo until a signal ends it.
pub(super) async fn run(out: Out) -> Result<(), Failure> {
    // Nodes handle SIGHUP, so a closed terminal would not end the process by itself.
    let mut hangup = signal(SignalKind::hangup()).map_err(cannot("receive signals"))?;
    tokio::select! {
        // Signals are handled before there is anything to clean up.
        biased;
        () = interrupt() => Ok(()),
        _ = hangup.recv() => Ok(()),
        failed = serve(out) => failed,
    }
}

/// Returns only on an error. Dropping it stops the nodes and deletes their data.
async fn serve(out: Out) -> Result<(), Failure> {
    let mut cluster = Cluster::start()?;
    let layout = cluster.layout().clone();
    let shown = async {
        let (connect, tls) = (layout.nodes.iter().map(|&it| it.into()).collect(), layout.tls());
        let connect = ConnectArgs { connect, tls, timeout: TIMEOUT, json: false };
        let client = status::connect_with_retries(&connect).await?;
        shop::stock(&client, TIMEOUT).await?;
        announce(out, &layout)?;
        Ok(Box::pin(shop::trade(&client)).await?)
    };
    tokio::select! {
        failed = shown => failed,
        failure = cluster.failure() => Err(failure),
    }
}

fn announce(out: Out, layout: &Layout) -> Result<(), Failure> {
    let (node, kafka) = (layout.nodes[0], layout.kafka[0]);
    let (tls, next) = (layout.tls(), layout.settings(NEXT_NODE));
    let (tls, next) = (tls.to_string_lossy(), next.to_string_lossy());
    let console = format!("http://{node}/console/");
    let value = json!({
        "console": console, "nodes": layout.nodes, "kafka": layout.kafka, "tls": tls, "next_config": next,
    });
    out.value(&value, || {
        let (tls, next) = (quoted(&tls), quoted(&next));
        format!(
            "\
Three nodes run a made-up shop, with the keyspaces `products` and `orders`.
One product is far more popular than the others, and one consumer group falls behind.

Console:  {console}
HTTP:     http://{node}/v1/keyspaces
Kafka:    {kafka}

Use it from another terminal:

  export STARLING_CONNECT={node} STARLING_TLS={tls}
  starling status
  starling changes orders --follow

Add a node there, and watch the ring move:

  starling node --config {next} --log error &
  until starling ring status | grep -q spare; do sleep 1; done
  starling ring add {NEXT_NODE} --wait

Ctrl-C stops the three nodes and deletes all data. Stop a node that you added first: kill %1
"
        )
    })
}

/// `text` as one word for a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn cannot(what: &'static str) -> impl Fn(io::Error) -> Failure {
    move |source| Failure::System { what, source }
}
