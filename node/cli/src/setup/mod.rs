//! `starling setup`: writes all files of a new cluster that is closed to strangers from its first
//! start.
//!
//! Invariants:
//!
//! - It writes only into a directory that it has created, and removes that again if it fails.
//! - Only their owner can read the keys and the token. The authority's key is in no node's folder.
//! - A node accepts the settings that are written for it.

mod host;
mod plan;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::iter;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{self, Path, PathBuf};

use serde_json::json;
use starling_clock::NodeId;
use starling_node::access::TokenDigest;
use starling_node::config::Config;
use starling_node::tls::{self, Authority};

use super::Failure;
use super::output::{Out, printable};
use host::Hosts;
use plan::{Node, Plan, SETTINGS, TLS, TOKEN};

/// The arguments of `starling setup`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetupArgs {
    /// The DNS name or IP address by which nodes and clients reach each node. The nodes get the ids
    /// 1, 2, 3 in this order. The port, 7400 by default, is for QUIC and HTTP. The replicas of a key
    /// are placed in different zones. Spaces or commas separate the hosts.
    #[arg(value_name = "HOST[:PORT][@ZONE]", required = true)]
    hosts: Vec<Hosts>,
    /// Run this many nodes on each host, to use more than about four cores. They take consecutive
    /// ids and ports, and divide the host's cores and memory. A host without a zone becomes one.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes_per_host: u16,
    /// Directory to create for the files. It must not exist yet.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The cluster's name.
    #[arg(long, value_name = "NAME", default_value = "starling")]
    cluster: String,
    /// The name of the first admin: 1 to 63 of a-z, 0-9 and '-'.
    #[arg(long, value_name = "NAME", default_value = "admin")]
    admin: String,
    /// The port for Kafka's clients. Further nodes on the same machine take the next ones.
    #[arg(long, value_name = "PORT", default_value_t = 9092, value_parser = clap::value_parser!(u16).range(1..))]
    kafka_port: u16,
    /// Where you will put the contents of a node's folder on its machine. If any nodes share a
    /// machine, put the whole folder there instead, as DIR/node-ID.
    #[arg(long, value_name = "DIR", default_value = "/etc/starling")]
    config_dir: PathBuf,
    /// Where a node keeps its data. If any nodes share a machine, each uses DIR/node-ID.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/starling")]
    data_dir: PathBuf,
}

/// Runs the command. `now_s`: seconds since the Unix epoch.
pub(super) fn run(arguments: &SetupArgs, out: Out, now_s: u64) -> Result<(), Failure> {
    // A node would resolve a relative path from wherever it is started.
    let absolute = |dir: &Path| path::absolute(dir).map_err(Failure::file(dir));
    let hosts: Vec<_> = arguments.hosts.iter().flat_map(|list| list.0.clone()).collect();
    let hosts = plan::repeated(&hosts, arguments.nodes_per_host).map_err(Failure::Usage)?;
    let plan = Plan {
        cluster: arguments.cluster.clone(),
        admin: arguments.admin.clone(),
        nodes: plan::nodes(&hosts, arguments.kafka_port).map_err(Failure::Usage)?,
        config_dir: absolute(&arguments.config_dir)?,
        data_dir: absolute(&arguments.data_dir)?,
    };
    let dir = &arguments.dir;
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let dir = dir.display();
            let problem = format!("{dir} exists, and is never overwritten: name a new directory");
            return Err(Failure::Usage(problem));
        }
        created => created.map_err(Failure::file(dir))?,
    }
    if let Err(failure) = write_all(&plan, dir, now_s) {
        // What remains if this fails too is of no use, but does no harm.
        let _ = fs::remove_dir_all(dir);
        return Err(failure);
    }
    for warning in plan::zone_warnings(&hosts) {
        out.complain(&format!("warning: {}", printable(warning.as_bytes())));
    }
    report(&plan, dir, out)
}

fn write_all(plan: &Plan, dir: &Path, now_s: u64) -> Result<(), Failure> {
    let authority = Authority::create(&dir.join("ca"), &plan.cluster, now_s)?;
    let admin = dir.join("admin");
    tls::write_authority_cert(&admin, &authority)?;
    tls::write_pair(&admin, tls::CLIENT_PAIR, &authority.issue_client(&plan.admin, now_s)?)?;
    let drawn = TokenDigest::draw();
    let (token, _) = drawn.map_err(|source| Failure::System { what: "draw a token", source })?;
    write_new(&dir.join(TOKEN), &token, 0o600)?;
    for node in &plan.nodes {
        let folder = dir.join(node.folder());
        let certificates = folder.join(TLS);
        let issued = authority.issue_node(NodeId(node.id), &[node.host.name.as_str()], now_s)?;
        tls::write_authority_cert(&certificates, &authority)?;
        tls::write_pair(&certificates, tls::NODE_PAIR, &issued)?;
        write_new(&certificates.join(TOKEN), &token, 0o600)?;
        let settings = folder.join(SETTINGS);
        write_new(&settings, &plan.settings(node), 0o644)?;
        let loaded = Config::load(Some(&settings), iter::empty(), &[]);
        loaded.map_err(|error| Failure::Usage(error.to_string()))?;
    }
    Ok(())
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let created = File::options().write(true).create_new(true).mode(mode).open(path);
    let written = created.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.map_err(Failure::file(path))
}

fn report(plan: &Plan, dir: &Path, out: Out) -> Result<(), Failure> {
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    let describe = |node: &Node| {
        json!({
            "id": node.id,
            "address": node.address(),
            "kafka": node.kafka_address(),
            "folder": text(dir.join(node.folder())),
            "config": text(plan.config_dir_of(node).join(SETTINGS)),
        })
    };
    let value = json!({
        "nodes": plan.nodes.iter().map(describe).collect::<Vec<_>>(),
        "admin": text(dir.join("admin")),
        "ca": text(dir.join("ca")),
        "metrics_token": text(dir.join(TOKEN)),
    });
    out.value(&value, || next_steps(plan, dir))
}

fn next_steps(plan: &Plan, dir: &Path) -> String {
    let shown = |path: &Path| printable(path.as_os_str().as_encoded_bytes());
    let dir = shown(dir);
    let mut text =
        "Copy the contents of each folder to its machine, and start the node there:\n\n".to_owned();
    for node in &plan.nodes {
        let target = shown(&plan.config_dir_of(node));
        text += &format!("  {dir}/{} to {target} on {}\n", node.folder(), node.host.name);
        text += &format!("    starling node --config {target}/{SETTINGS}\n");
    }
    let (first, count) = (plan.nodes[0].address(), plan.nodes.len());
    text += &format!(
        "
Then, as the admin `{}`:

  starling --connect {first} --tls {dir}/admin status --wait-alive {count} --wait-complete

{dir}/ca can sign any certificate: keep it safe, and off the nodes.
{dir}/{TOKEN} is the token for /metrics.
",
        plan.admin
    );
    text
}
