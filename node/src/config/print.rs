//! Prints the settings as a configuration file.

use starling_core::format::OLDEST;

use super::{Address, Config};

impl Config {
    /// All settings in effect, as a configuration file. Those without a value are comments, with an
    /// example.
    ///
    /// # Panics
    /// Never for a validated configuration: its numbers fit TOML's.
    pub fn to_toml(&self) -> String {
        let text = |config| toml::to_string_pretty(config).expect("settings are plain data");
        let (set, all) = (text(self), text(&self.with_examples()));
        let mut set = set.lines().peekable();
        let lines = all.lines().map(|line| match set.next_if_eq(&line) {
            Some(line) => format!("{line}\n"),
            None => format!("# {line}\n"),
        });
        lines.collect()
    }

    /// With an example for each setting without a value.
    pub(super) fn with_examples(&self) -> Self {
        let mut all = self.clone();
        let address = |text: &str| text.parse::<Address>().expect("it is an address");
        all.node.id.get_or_insert(1);
        all.node.threads.get_or_insert(0);
        all.node.memory_bytes.get_or_insert(512 << 20);
        all.cluster.format_max.get_or_insert(OLDEST);
        all.node.advertise.get_or_insert_with(|| address("192.0.2.1:7400"));
        let tls = &mut all.tls;
        let files = [&mut tls.dir, &mut tls.ca, &mut tls.cert, &mut tls.key];
        for (file, name) in files.into_iter().zip(["", "/ca.pem", "/node.pem", "/node.key"]) {
            file.get_or_insert_with(|| format!("/etc/starling/tls{name}").into());
        }
        all.http.listen.get_or_insert_with(|| address("192.0.2.1:7400"));
        all.http.advertise.get_or_insert_with(|| address("db-1.example.com:7400"));
        all.http.tls_cert.get_or_insert_with(|| "/etc/starling/http.pem".into());
        all.http.tls_key.get_or_insert_with(|| "/etc/starling/http.key".into());
        all.http.metrics_token_file.get_or_insert_with(|| "/etc/starling/metrics.token".into());
        all.kafka.listen.get_or_insert_with(|| address("127.0.0.1:9092"));
        all.kafka.advertise.get_or_insert_with(|| address("192.0.2.1:9092"));
        all.kafka.default_partitions.get_or_insert(16);
        all.limits.group_idle_ms_max.get_or_insert(604_800_000);
        all
    }
}
