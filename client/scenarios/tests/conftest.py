import uuid
from contextlib import ExitStack, closing

import pytest
import starling

from awaited import Awaited
from mock_node import MockNode
from relay import Relay
from remote import Host
from support import Cluster, for_all


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 3) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def clients():
    """What makes a client, by its kind."""
    with closing(Host("node")) as node, closing(Host("browser")) as browser:
        yield {
            "python": starling.Client,
            "asyncio": lambda *args, **options: Awaited(starling.AsyncClient(*args, **options)),
            "node": node.client,
            "browser": browser.client,
        }


@pytest.fixture(params=["python", "asyncio", "node", "browser"])
def connect(request, clients):
    return clients[request.param]


@pytest.fixture
def client(connect, cluster):
    return connect(cluster.url())


@pytest.fixture
def relay(cluster):
    """Makes relays that last for one scenario. By default they lead to the first node."""
    with ExitStack() as stack:
        yield lambda target=None: stack.enter_context(closing(Relay(target or cluster.url())))


@pytest.fixture
def mock_node():
    with closing(MockNode()) as node:
        yield node


@pytest.fixture
def create(cluster):
    """Creates keyspaces that last for one scenario."""
    names = []

    def create(client, **settings):
        names.append(name := uuid.uuid4().hex)
        return client.create_keyspace(name, **{"partitions": 2, **settings})

    yield create
    with starling.Client(cluster.url()) as client:
        for_all(client.drop_keyspace, client.keyspaces().keys() & names)
