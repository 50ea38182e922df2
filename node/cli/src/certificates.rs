//! Reloads the certificates of a running command when they change, as nodes do, so that an
//! authority can be replaced meanwhile.

use std::convert::Infallible;
use std::time::Duration;

use starling_client::transport::TlsPem;
use starling_client::{Client, ClientError, Credentials, TlsFiles};
use starling_node::io::time::wall_s;

use super::output::Out;

/// Interval between checks of the files.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Checks the files forever. Unusable ones change nothing, and are reported once. `in_use`: the
/// credentials that the client was created with.
pub(super) async fn watch(
    client: &Client,
    out: Out,
    files: &TlsFiles,
    mut in_use: Option<TlsPem>,
) -> Infallible {
    let mut reload = || -> Result<(), ClientError> {
        let pem = files.read()?;
        if in_use.as_ref() != Some(&pem) {
            let credentials = Credentials::from_read(&pem)?;
            if credentials.is_out_of_date(wall_s()) {
                let path = files.certificate.display();
                return Err(ClientError::Config(format!("{path} has expired or is not valid yet")));
            }
            client.use_credentials(&credentials)?;
            out.complain("new certificates are in use");
            in_use = Some(pem);
        }
        Ok(())
    };
    let mut told = None;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let problem = reload().err().map(|error| error.to_string());
        if let Some(problem) = problem.as_ref().filter(|&problem| told.as_ref() != Some(problem)) {
            let text = "new certificates cannot be used, the old ones stay in use";
            out.complain(&format!("{text}: {problem}"));
        }
        told = problem;
    }
}
