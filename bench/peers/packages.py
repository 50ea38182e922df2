"""Installs peers below the target folder, and builds the program that drives them."""

import shutil
import tempfile
from pathlib import Path

from machine import PEERS, ROOT, Failure, run

DRIVER = PEERS / "driver"


def install_program(program: str, conda: str, debian: str) -> None:
    """From conda-forge, or else by unpacking Debian's package, which neither needs root nor starts a service."""
    prefix = PEERS / program
    PEERS.mkdir(parents=True, exist_ok=True)
    try:
        run("micromamba", "create", "--yes", "--prefix", prefix, "--override-channels", "-c", "conda-forge", conda)
    except Failure as from_conda:
        shutil.rmtree(prefix, ignore_errors=True)
        try:
            with tempfile.TemporaryDirectory() as folder:
                run("apt-get", "download", debian, cwd=Path(folder))
                run("dpkg", "--extract", *Path(folder).glob("*.deb"), prefix)
        except Failure as from_debian:
            raise Failure(f"{from_conda}\n{from_debian}") from from_debian


def install_jars(pom: Path, folder: Path) -> None:
    """The folder appears only when it is complete."""
    partial = folder.with_suffix(".partial")
    run("mvn", "-q", "-B", "-f", pom, "dependency:copy-dependencies", f"-DoutputDirectory={partial}")
    shutil.rmtree(folder, ignore_errors=True)
    partial.rename(folder)


def build_driver() -> None:
    run("go", "build", "-o", DRIVER, ".", cwd=ROOT / "bench/peers/driver")
