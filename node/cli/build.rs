//! Tells the program which commit it is built from.

use std::process::Command;

/// Names the commit where there is no git, as in a container or a source archive.
const VARIABLE: &str = "STARLING_COMMIT";

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn commit_of_checkout() -> Option<String> {
    // A copy of the source may lie inside some other checkout.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    // This file changes whenever HEAD moves.
    println!("cargo::rerun-if-changed={}", git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let commit = std::env::var(VARIABLE).ok().or_else(commit_of_checkout);
    println!("cargo::rustc-env={VARIABLE}={}", commit.unwrap_or_default());
}
