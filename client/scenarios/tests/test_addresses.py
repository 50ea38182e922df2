"""What lies between a client and its nodes: strangers, firewalls, proxies, and requests that take long."""

import time
from contextlib import closing
from email.utils import formatdate

import httpx
import pytest
import starling
from starling import Unavailable, Unreachable

from relay import answer
from remote import Host
from support import Cluster, background, for_all, until

GET = r"GET \S+/keys\?"


@pytest.fixture(scope="module")
def stranger(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("stranger"), 1) as cluster:
        yield cluster


@pytest.fixture
def front(cluster, relay):
    """Makes a relay that lists itself and some others as the nodes of the cluster."""
    name = httpx.get(f"{cluster.url()}/v1/hello", timeout=30).headers["starling-cluster"]

    def front(*others):
        link = relay()
        nodes = [{"url": it.url, "liveness": "alive"} for it in (link, *others)]
        link.on("GET /v1/nodes", lambda: answer(200, {"url": link.url, "nodes": nodes}, starling_cluster=name))
        return link

    return front


def test_a_client_does_not_follow_its_address_to_another_cluster(clients, relay, stranger):
    def scenario(connect):
        table = connect((link := relay()).url).keyspace()
        table.get("order")
        link.lead_to(stranger.url())
        with pytest.raises(Unreachable, match="another cluster"):
            table.get("order", timeout=2)
        with pytest.raises(starling.Error, match="another cluster"):
            table.put("order", "paid", timeout=2)

    for_all(scenario, clients.values())
    assert list(starling.Client(stranger.url()).keyspace().scan()) == []


def test_a_stranger_at_a_discovered_address_gets_neither_credentials_nor_requests(clients, front, relay, stranger):
    def scenario(connect):
        given = front(other := relay())
        table = connect(given.url, token="secret").keyspace()
        given.on(GET, lambda: answer(503, retry_after=60))
        assert table.get("none") is None and other.requests(GET)
        other.on(GET, lambda: answer(503, retry_after=60))
        with pytest.raises(Unavailable):
            table.get("none", timeout=1)
        other.lead_to(stranger.url())
        other.rules.clear()
        other.seen.clear()
        with pytest.raises(Unavailable):
            table.get("none", timeout=1)
        assert other.requests() and other.requests() == other.requests(r"\w+ /v1/hello")
        assert b"secret" not in b"".join(other.seen)

    for_all(scenario, clients.values())


def test_a_client_stays_with_its_address_if_the_others_are_behind_a_firewall(clients, front, relay):
    def scenario(connect):
        hidden = [relay() for _ in range(4)]
        for it in hidden:
            it.swallow("")
        given = front(*hidden)
        for _ in range(3):
            client = connect(given.url)
            assert client.keyspace().get("none") is None and client.nodes[0] == given.url
        until(lambda: all(it.requests() for it in hidden))
        assert all(it.requests() == it.requests(r"\w+ /v1/hello") for it in hidden)

    for_all(scenario, clients.values())


def test_a_discovered_node_is_behind_the_proxy_only_if_the_given_one_is(clients, front, relay, monkeypatch):
    (proxy := relay()).on("", lambda: answer(403))
    given = front(relay())
    given.on(GET, lambda: answer(503))
    address = given.url.replace("127.0.0.1", "localhost")
    for name, value in {"http_proxy": proxy.url, "no_proxy": "example.com, localhost"}.items():
        monkeypatch.setenv(name, value)
    for kind in ["python", "asyncio"]:
        assert clients[kind](address, token="secret").keyspace().get("none") is None
    with closing(Host("node", NODE_USE_ENV_PROXY="1")) as node:
        client = node.client(address, token="secret")
        assert client.keyspaces() and client.nodes == [address]
    assert proxy.seen == []
    for kind in ["python", "asyncio"]:
        with pytest.raises(starling.Refused, match="403"):
            clients[kind](given.url).keyspaces()
    assert proxy.requests(f"GET {given.url}/v1/keyspaces")


def test_retry_after_is_obeyed_for_the_address_that_sent_it(clients, cluster, relay):
    def scenario(connect):
        link, times = relay(), []
        refusals = [answer(429, retry_after=1), answer(503, retry_after=formatdate(1001), date=formatdate(1000)), None]
        link.on(GET, lambda: times.append(time.monotonic()) or refusals.pop(0))
        assert connect(link.url).keyspace().get("none") is None
        assert times[1] - times[0] >= 1 and times[2] - times[1] >= 1
        link.on(GET, lambda: answer(503, retry_after=3600))
        assert connect([link.url, cluster.url()], discover=False).keyspace().get("none") is None

    for_all(scenario, clients.values())


def test_waiting_queries_hold_up_no_get_and_name_their_index(clients, relay):
    def scenario(connect):
        link = relay()
        link.swallow(r"GET \S+/indexes/new/keys")
        link.on(r"GET \S+/indexes/new\b", lambda: answer(200, {"ready": False, "lag": 0}))
        table = connect(link.url, timeout=4).keyspace()
        assert table.get("none") is None
        queries = [background(list, it) for it in [table.query("new", 1) for _ in range(33)]]
        until(lambda: len(link.requests(r"GET \S+/indexes/new/keys")) > 1)
        assert table.get("none") is None and not any(it.done() for it in queries)
        errors = [it.exception(60) for it in queries]
        assert all(isinstance(it, Unavailable) for it in errors)
        assert any(it.code == "IndexBuilding" and "being built" in str(it) for it in errors)

    for_all(scenario, clients.values())


def test_a_timeout_includes_the_wait_for_a_turn(clients, relay):
    def scenario(connect):
        table = connect((link := relay()).url).keyspace()
        table.get("none")
        link.swallow(r"GET \S+key=stuck")
        gets = [background(lambda: table.get("stuck", timeout=3)) for _ in range(33)]

        def has_no_turn():
            error = background(lambda: table.get("none", timeout=0.2)).exception(60)
            return isinstance(error, Unavailable) and error.code == "Busy"

        until(has_no_turn, 3)
        assert all(it.exception(60) for it in gets)

    for_all(scenario, clients.values())


def test_a_slow_page_of_a_healthy_node_is_asked_for_once(clients, relay):
    def scenario(connect):
        table = connect((link := relay()).url).keyspace()
        link.on(r"GET \S+/history", lambda: time.sleep(1.7))
        assert list(table.history("none")) == [] and len(link.requests(r"GET \S+/history")) == 1

    for_all(scenario, clients.values())


def test_the_parts_of_an_erasure_that_ran_out_of_time_are_added_up(clients, cluster, create, relay):
    def scenario(connect):
        table = create(connect((link := relay()).url))
        table.put("a/1", "")
        problem = {"status": 504, "code": "TooLate", "detail": "", "keys": 5}
        answers = [answer(504, problem, content_type="application/problem+json")]
        link.on(r"POST \S+/erase", lambda: answers and answers.pop())
        assert table.erase_prefix("a/") == 6

    for_all(scenario, clients.values())
