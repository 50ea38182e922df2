//! `starling cert`: creates the authority of a cluster, and the certificates of its nodes and
//! clients, and revokes those.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use starling_client::transport::PeerIdentity;
use starling_clock::NodeId;

use super::Failure;
use super::output::Out;
use starling_node::tls::{self, Authority, TlsError};

/// `starling cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a certificate authority: ca.pem and ca.key.
    Ca {
        /// Directory to write the files to.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
        /// The cluster's name, for the certificate's subject.
        #[arg(long, default_value = "starling")]
        cluster: String,
        /// Create the successor of the authority in this directory, to replace it while the cluster
        /// keeps running. Prints the steps to follow.
        #[arg(long, value_name = "DIR")]
        replaces: Option<PathBuf>,
    },
    /// Create a node's certificate: ca.pem, node.pem and node.key.
    Node {
        /// Directory of the authority, with ca.pem and ca.key.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// The node's id (`node.id`).
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
        id: u64,
        /// A DNS name or IP address of the node. Kafka clients check it against the address that
        /// they connect to. Can be repeated.
        #[arg(long = "host", value_name = "NAME")]
        hosts: Vec<String>,
        /// Directory to write the files to. Use it as the node's `tls.dir`.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Create a client's certificate: ca.pem, client.pem and client.key.
    Client {
        /// Directory of the authority, with ca.pem and ca.key.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// The client's name: 1 to 63 of a-z, 0-9 and '-'.
        #[arg(long)]
        name: String,
        /// Directory to write the files to. Pass it to other commands with --tls.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Revoke the certificate of a node or client whose key has leaked, by adding it to the
    /// authority's revoked.pem. Prints the steps to follow.
    Revoke {
        /// Directory of the authority that signed the certificate, with ca.pem and ca.key.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// The certificate: a client.pem or a node.pem. Its key is not needed.
        #[arg(value_name = "FILE")]
        certificate: PathBuf,
    },
}

/// Runs the command. `now_s`: seconds since the Unix epoch.
pub(super) fn run(command: &Command, out: Out, now_s: u64) -> Result<(), Failure> {
    match command {
        Command::Ca { dir, cluster, replaces: None } => {
            Authority::create(dir, cluster, now_s)?;
            made(out, dir, &[tls::AUTHORITY_CERT, tls::AUTHORITY_KEY], "")
        }
        Command::Ca { dir, cluster, replaces: Some(old) } => {
            Authority::replace(dir, old, cluster, now_s)?;
            let names = [tls::AUTHORITY_CERT, tls::AUTHORITY_KEY, tls::AUTHORITY_NEW_CERT];
            made(out, dir, &names, &steps(dir))
        }
        Command::Node { ca, id, hosts, dir } => {
            let authority = Authority::open(ca)?;
            let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
            let issued = authority.issue_node(NodeId(*id), &hosts, now_s)?;
            trust(dir, &authority)?;
            tls::copy_revoked(ca, dir)?;
            tls::write_pair(dir, tls::NODE_PAIR, &issued)?;
            made(out, dir, &[tls::AUTHORITY_CERT, tls::NODE_CERT, tls::NODE_KEY], "")
        }
        Command::Client { ca, name, dir } => {
            let authority = Authority::open(ca)?;
            let issued = authority.issue_client(name, now_s)?;
            trust(dir, &authority)?;
            tls::copy_revoked(ca, dir)?;
            tls::write_pair(dir, tls::CLIENT_PAIR, &issued)?;
            made(out, dir, &[tls::AUTHORITY_CERT, tls::CLIENT_CERT, tls::CLIENT_KEY], "")
        }
        Command::Revoke { ca, certificate } => {
            let owner = tls::revoke(ca, certificate, now_s)?;
            made(out, ca, &[tls::REVOKED], &steps_after_revoking(ca, &owner))
        }
    }
}

/// Writes the authority's certificate to the directory of a new certificate, before that one. An
/// existing file must be the same.
fn trust(dir: &Path, authority: &Authority) -> Result<(), TlsError> {
    match tls::write_authority_cert(dir, authority) {
        Err(TlsError::Exists { path }) => {
            let there = std::fs::read_to_string(&path).unwrap_or_default();
            if there == authority.cert_pem() { Ok(()) } else { Err(TlsError::Exists { path }) }
        }
        other => other,
    }
}

/// The steps that replace the old authority with the one in `dir`.
fn steps(dir: &Path) -> String {
    let dir = dir.display();
    format!(
        "
{dir}/ca.pem contains both the old and the new authority. Finish each step on all nodes and clients before you start the next:

1. Copy {dir}/ca.pem over their ca.pem. They now trust both authorities.
2. Create new certificates (`starling cert node --ca {dir} ..`, `starling cert client --ca {dir} ..`) and copy them over the old ones.
3. Move {dir}/ca-new.pem to {dir}/ca.pem and copy it over their ca.pem. The old authority is no longer trusted, and connections that
   still use its certificates are closed.

Nodes pick up changed files within 10 s, or immediately on SIGHUP; a long-running `starling` command, such as `starling changes --follow`,
within 2 s. Your own programs call `Client::use_credentials` or have to be restarted. `starling status` shows how many authorities each
node trusts.
"
    )
}

/// The steps that lock out a certificate of `owner`, which the authority in `ca` has revoked.
fn steps_after_revoking(ca: &Path, owner: &PeerIdentity) -> String {
    let list = ca.join(tls::REVOKED);
    let list = list.display();
    let (owner, step) = match owner {
        PeerIdentity::Client(name) => {
            (format!("the client {name}"), format!("Copy {list} next to the ca.pem of every node."))
        }
        PeerIdentity::Node(id) => (
            format!("node {id}"),
            format!(
                "Give node {id} a new certificate (`starling cert node`). Then copy {list} next to the ca.pem of every node and client."
            ),
        ),
    };
    format!(
        "
This certificate of {owner} is now on the list. It still works until the nodes have the list:

{step}

Nodes pick up the file within 10 s, or immediately on SIGHUP. They then refuse the certificate, and close the connections that use it.
Other certificates with the same name stay valid.
"
    )
}

fn made(out: Out, dir: &Path, names: &[&str], next: &str) -> Result<(), Failure> {
    let paths: Vec<String> =
        names.iter().map(|name| dir.join(name).to_string_lossy().into_owned()).collect();
    out.value(&serde_json::json!({ "made": paths }), || paths.join("\n") + "\n" + next)
}
