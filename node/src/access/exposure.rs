//! What a node that serves a network leaves open to those without a certificate or a password.
//!
//! Its operator has handed out certificates, and may well believe that nobody else gets in.

use std::net::SocketAddr;

use crate::config::{Config, HttpData, KafkaSecurity};

/// The addresses that a node listens on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listeners {
    pub(crate) node: SocketAddr,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) kafka: Option<SocketAddr>,
}

/// The warning for the start of the node; `None` if it is only for its own machine, or asks
/// everybody who they are.
pub(crate) fn warning(config: &Config, listeners: Listeners) -> Option<String> {
    let is_public = |address: SocketAddr| !address.ip().to_canonical().is_loopback();
    let Listeners { node, http, kafka } = listeners;
    if config.access.enabled || ![Some(node), http, kafka].into_iter().flatten().any(is_public) {
        return None;
    }
    let http = http.filter(|address| match config.http.data {
        HttpData::Off => false,
        HttpData::Loopback => !is_public(*address) || address.ip().is_unspecified(),
        HttpData::Everyone => true,
    });
    let kafka = kafka.filter(|_| config.kafka.security == KafkaSecurity::Plaintext);
    let ways = [
        http.map(|address| format!("HTTP at {address} (http.data)")),
        kafka.map(|address| format!("Kafka's protocol at {address} (kafka.security)")),
    ];
    let ways = ways.into_iter().flatten().reduce(|one, other| format!("{one} and {other}"))?;
    let is_remote = kafka.is_some_and(is_public)
        || (http.is_some_and(is_public) && config.http.data == HttpData::Everyone);
    let others = if is_remote { ", and everyone who can connect," } else { "" };
    Some(format!(
        "access.enabled is off: every local user of this machine{others} can read, change and drop all keyspaces of the cluster without a certificate, over {ways}; add users and set access.enabled, or change the settings named here"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_serves_a_network_says_who_needs_no_certificate() {
        let at = |address: &str| address.parse::<SocketAddr>().unwrap();
        let (http, kafka) = (Some(at("127.0.0.1:7400")), Some(at("127.0.0.1:9092")));
        let local = Listeners { node: at("127.0.0.1:7400"), http, kafka };
        let public = Listeners { node: at("0.0.0.0:7400"), ..local };
        let mut config = Config::default();
        assert_eq!(warning(&config, local), None);
        let text = warning(&config, public).unwrap();
        assert!(text.contains("every local user of this machine can read, change and drop"));
        assert!(text.contains("HTTP at 127.0.0.1:7400") && text.contains("at 127.0.0.1:9092"));

        config.kafka.security = KafkaSecurity::SaslSsl;
        assert!(!warning(&config, public).unwrap().contains("Kafka"));
        let only_metrics = Listeners { http: Some(at("192.0.2.1:7400")), ..local };
        assert_eq!(warning(&config, only_metrics), None);
        config.http.data = HttpData::Everyone;
        assert!(warning(&config, only_metrics).unwrap().contains("everyone who can connect"));
        config.access.enabled = true;
        assert_eq!(warning(&config, public), None);
    }
}
