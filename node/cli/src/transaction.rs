//! `starling transaction`: steps on several keys, of which all happen or none.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use starling_client::{Client, ClientError, RequestId, StepResult, TransactionError};
use starling_node::json;
use starling_node::json::transactions::{self, Parsed, TEXT_SIZE_MAX};

use super::Failure;
use super::output::{Out, printable};

#[derive(Debug, Args)]
pub(crate) struct TransactionArgs {
    /// A file with the steps, in the JSON of `POST /v1/transaction`. Write `-` for standard input.
    #[arg(value_name = "FILE")]
    path: PathBuf,
    /// Retry a transaction whose outcome was unknown, using the id that it printed. The transaction
    /// happens only once.
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    repeat: Option<RequestId>,
    #[arg(skip)]
    text: Vec<u8>,
}

fn parse_id(text: &str) -> Result<RequestId, &'static str> {
    json::parse_request(text).ok_or("expected the id that a transaction has printed")
}

impl TransactionArgs {
    /// Reads the text of the steps.
    pub(super) fn read(&mut self) -> Result<(), Failure> {
        let (input, name): (Box<dyn Read>, _) = if self.path == Path::new("-") {
            (Box::new(std::io::stdin()), Path::new("standard input"))
        } else {
            (Box::new(File::open(&self.path).map_err(Failure::file(&self.path))?), &*self.path)
        };
        let limit = TEXT_SIZE_MAX as u64 + 1;
        input.take(limit).read_to_end(&mut self.text).map_err(Failure::file(name))?;
        if TEXT_SIZE_MAX < self.text.len() {
            let name = name.display();
            return Err(Failure::Usage(format!(
                "{name} is too long: a transaction has at most 1 MiB"
            )));
        }
        Ok(())
    }
}

pub(super) async fn run(client: &Client, out: Out, args: TransactionArgs) -> Result<(), Failure> {
    let Parsed { mut transaction, keys } = transactions::parse(client, &args.text)
        .map_err(|problem| Failure::Usage(printable(problem.as_bytes())))?;
    if let Some(request) = args.repeat {
        transaction = transaction.repeating(request);
    }
    let transacted = match transaction.await {
        Ok(transacted) => transacted,
        Err(TransactionError::Refused(step)) => {
            if let Some(found) = &step.found {
                let json = serde_json::json!({ "step": step.step, "name": step.name, "found": json::version(found) });
                let text = format!("the key has the value {}", printable(&found.payload));
                // Standard output has only the results of transactions that have happened.
                out.complain(&if out.is_json() { json.to_string() } else { text });
            }
            return Err(Failure::Step(step));
        }
        Err(TransactionError::Client(error @ ClientError::Unknown { request, .. })) => {
            out.complain(&format!("to repeat it safely, add --repeat {}", json::request(request)));
            return Err(error.into());
        }
        Err(error) => return Err(ClientError::from(error).into()),
    };
    out.value(&transactions::transacted(&transacted, &keys), || {
        let steps = transacted.steps.iter().zip(&keys);
        let lines = steps.map(|(result, (keyspace, key))| {
            format!("{keyspace} {}: {}\n", printable(key), describe(result))
        });
        lines.collect()
    })
}

fn describe(result: &StepResult) -> String {
    match (result, result.payload()) {
        (_, Some(value)) => printable(value),
        (StepResult::Written { stamp, .. }, None) => format!("ok, stamp {stamp}"),
        (StepResult::Read(_), None) => "no value".to_owned(),
        (StepResult::Checked, None) => "ok".to_owned(),
        (_, None) => "ok; the history no longer has the result".to_owned(),
    }
}
