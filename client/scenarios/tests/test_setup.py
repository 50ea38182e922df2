"""What a user sets up once: the packages, the fixtures, TLS and logins."""

import importlib.metadata
import json
import shutil
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
from starling import Refused, Unreachable

from remote import Host
from support import ROOT, Cluster, Worker, until


def test_the_packages_have_the_version_of_the_program_and_their_types(cluster):
    version, npm = cluster.run("starling", "--version").split()[1], Path("node_modules/starling-client")
    assert (
        importlib.metadata.version("starling-client")
        == json.loads((npm / "package.json").read_text())["version"]
        == version
    )
    assert {"py.typed", "LICENSE"} <= {it.name for it in importlib.metadata.files("starling-client")}
    assert (npm / "dist/index.d.ts").exists() and (npm / "LICENSE").exists()


def test_python_installs_from_a_git_url(tmp_path):
    shutil.copytree(ROOT / "client/python", tmp_path / "client/python")
    for words in ["init -q", "add .", "-c user.name=test -c user.email=test@example.com commit -qm test"]:
        subprocess.run(["git", *words.split()], cwd=tmp_path, check=True)
    url = f"git+file://{tmp_path}#subdirectory=client/python"
    subprocess.run(
        [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", tmp_path / "site", url], check=True
    )
    found = subprocess.check_output(
        [sys.executable, "-c", "import starling; print(starling.__file__)"], cwd=tmp_path / "site", text=True
    )
    assert found.startswith(str(tmp_path))


@pytest.mark.parametrize("_", range(2))
def test_the_fixtures_give_each_test_new_keyspaces(starling_client, starling_keyspace, _):
    for keyspace in [starling_keyspace, starling_client.create_keyspace("orders")]:
        assert keyspace.update("counter", add={"n": 1}).json() == {"n": 1}


def test_tls_passwords_tokens_and_rights(clients, tmp_path):
    with Cluster(tmp_path, 1, "http.tls=true", "access.enabled=true", "access.admins=cli") as cluster:
        url, ca = cluster.url().replace("http", "https"), str(tmp_path / "tls/ca.pem")
        cluster.run("starling", "keyspace", "create", "secret")
        cluster.run("starling", "put", "a", "")
        cluster.run("starling", "user", "add", "ann", "--password", input="pass:wørd-123\n")
        cluster.run("starling", "user", "grant", "ann", "default", "read")
        token = json.loads(cluster.run("starling", "user", "token", "ann", "--json"))["token"]

        def is_known():
            with suppress(Refused):
                return clients["python"](url, ca=ca, token=token).keyspace().get("a")

        until(is_known)
        for connect in clients.values():
            with pytest.raises(Unreachable):
                connect(url, token=token).keyspaces()
        with closing(Host("node", NODE_EXTRA_CA_CERTS=ca)) as node:
            for at, connect in enumerate([clients["python"], clients["asyncio"], node.client]):
                assert connect(url, ca=ca, user="ann", password="pass:wørd-123").keyspace().get("a")
                ann = connect(url, ca=ca, token=token)
                worker = Worker(ann.keyspace().group(f"readers-{at}"))
                ann.keyspace().wait_for_group(f"readers-{at}", timeout=60)
                assert worker.stop() == ["a"]
                for code, request, *arguments in [
                    ("Unauthorized", connect(url, ca=ca, token="wrong").keyspaces),
                    ("Forbidden", ann.keyspace().put, "a", ""),
                    ("Forbidden", list, ann.keyspace("secret").group("g")),
                    ("Forbidden", ann.keyspace("secret").wait_for_group, "g"),
                    ("Forbidden", ann.protect_keyspace, "default"),
                    ("Forbidden", ann.undrop_keyspace, "default"),
                ]:
                    with pytest.raises(Refused) as caught:
                        request(*arguments)
                    assert caught.value.code == code
