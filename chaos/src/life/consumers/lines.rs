//! The lines of JSON in which consumers tell what they have got.

use std::process::{Command, Output, Stdio};
use std::{fs, io};

use bytes::Bytes;
use serde_json::{Deserializer, Value};
use starling_node::json::JsonBytes;
use tempfile::NamedTempFile;

use super::super::failure::{Outcome, Problem, ensure};
use super::super::judge::{Entry, Event};
use crate::child::Process;
use crate::processes::io_error;

pub(super) fn parse(text: &[u8]) -> Outcome<Vec<Value>> {
    let lines: serde_json::Result<Vec<Value>> =
        Deserializer::from_slice(text).into_iter::<Value>().collect();
    lines.map_err(|error| Problem::Broken(format!("a line is not JSON: {error}")))
}

/// Runs a program that must succeed, and returns the lines that it has printed.
pub(in crate::life) async fn of_program(command: &mut Command) -> Outcome<Vec<Value>> {
    let program = command.get_program().to_string_lossy().into_owned();
    let Output { status, stdout, stderr } = output(command).await.map_err(io_error(&program))?;
    ensure(status.success(), || {
        format!("{program}: {status}: {}", String::from_utf8_lossy(&stderr))
    })?;
    parse(&stdout)
}

/// Unlike [`Command::output`], this lets other tasks go on, and kills the program if it is cancelled.
async fn output(command: &mut Command) -> io::Result<Output> {
    let (stdout, stderr) = (NamedTempFile::new()?, NamedTempFile::new()?);
    command.stdin(Stdio::null()).stdout(stdout.reopen()?).stderr(stderr.reopen()?);
    let mut process = Process::spawn(command)?;
    let status = process.exited().await?;
    Ok(Output { status, stdout: fs::read(stdout.path())?, stderr: fs::read(stderr.path())? })
}

/// A key or a value: a text, or an object with `base64`.
pub(super) fn bytes(field: &Value) -> Outcome<Bytes> {
    let parsed = serde_json::from_value::<JsonBytes>(field.clone());
    parsed.map(|it| it.0).map_err(|error| Problem::Broken(format!("a key or a value: {error}")))
}

pub(super) fn partition(line: &Value) -> Outcome<u32> {
    let partition = line["partition"].as_u64().and_then(|it| u32::try_from(it).ok());
    partition.ok_or_else(|| Problem::Broken("a line has no partition".to_owned()))
}

/// The event of a line, at its offset.
pub(super) fn entry(line: &Value, event: Event) -> Outcome<Entry> {
    let offset = line["offset"].as_u64();
    let offset = offset.ok_or_else(|| Problem::Broken("a line has no offset".to_owned()))?;
    Ok(Entry { offset, stamp: None, is_hidden: false, is_again: false, event })
}
