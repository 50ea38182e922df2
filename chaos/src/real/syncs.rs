//! Slow and stalled disks without privileges: nodes preload the library `syncs.c`, which delays their
//! syncs for as long as a file in the node's directory says.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use super::cluster::run_program;
use crate::processes::{HarnessError, NodeProcess, ProcessCluster, io_error};

/// The delay of a disk that has stalled: longer than any fault lasts.
pub(crate) const STALLED: Duration = Duration::from_hours(24);
/// Tells the library where its file is.
const VARIABLE: &str = "CHAOS_SYNC_DELAY_FILE";
const WHAT: &str = "the delay of syncs";

/// Compiles the library. Returns the path for `LD_PRELOAD`.
pub(crate) fn compile(processes: &ProcessCluster) -> Result<String, HarnessError> {
    let source = processes.path().join("syncs.c");
    let library = source.with_extension("so");
    fs::write(&source, include_str!("syncs.c")).map_err(io_error(WHAT))?;
    let mut compiler = Command::new("cc");
    run_program(
        WHAT,
        compiler.args(["-std=gnu23", "-shared", "-fPIC", "-o"]).arg(&library).arg(&source),
    )?;

    // A program that ignores the library would pass every test, with sound disks.
    let proof = source.with_extension("loaded");
    let mut trial = processes.command();
    run_program(WHAT, trial.arg("--version").env("LD_PRELOAD", &library).env(VARIABLE, &proof))?;
    if !proof.exists() {
        return Err(HarnessError::Machine(
            "slow disks need a `starling` that obeys LD_PRELOAD: use a dynamically linked one"
                .to_owned(),
        ));
    }
    Ok(library.display().to_string())
}

/// Tells the library in a node where that node's file is.
pub(crate) fn name_file(processes: &mut ProcessCluster, index: usize) {
    let file = file_of(&processes.nodes()[index]).display().to_string();
    processes.add_environment(index, [(VARIABLE.to_owned(), file)]);
}

/// Sets the delay of a node's syncs, including those that already wait.
pub(crate) fn delay(node: &NodeProcess, delay: Duration) -> Result<(), HarnessError> {
    let file = file_of(node);
    let draft = file.with_extension("new");
    let written = fs::write(&draft, delay.as_millis().to_string());
    written.and_then(|()| fs::rename(&draft, &file)).map_err(io_error(WHAT))
}

fn file_of(node: &NodeProcess) -> PathBuf {
    node.dir().join("sync-delay-ms")
}
