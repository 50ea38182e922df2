"""A server passes a field of a request's JSON to the client. Whatever the field is, it must not select more."""

import pytest
import starling
from starling import Put, Refused

from programs import output_of

NOT_VALUES = [{}, {"gte": ""}, {"descending": True}, [], [[]], [{}], None]


@pytest.fixture
def orders(cluster, create):
    table = create(starling.Client(cluster.url()))
    table.batch([Put(name, {"customer": name, "day": day}) for day, name in enumerate(["ada", "bob", "eve"])])
    table.create_index("by-customer", ["customer", "day"])
    table.create_index("by-day", "day")
    return table


@pytest.fixture
def in_node(clients, cluster, orders):
    return clients["node"](cluster.url()).keyspace(orders.name)


def keys(rows):
    return [row.key for row in rows]


def test_in_typescript_a_named_value_is_never_taken_for_options(in_node):
    assert keys(in_node.query("by-customer", equal_to="bob", descending=True)) == ["bob"]
    assert keys(in_node.query("by-customer", equal_to="bob", gt=1)) == []
    assert keys(in_node.query_page("by-customer", equal_to=["bob", 1]).records) == ["bob"]
    for value in NOT_VALUES:
        with pytest.raises(TypeError, match="expected a value"):
            in_node.query_page("by-customer", equal_to=value)
    with pytest.raises(TypeError, match="either"):
        in_node.query_page("by-customer", "ada", equal_to="bob")


def test_in_typescript_a_missing_value_selects_nothing(cluster, orders):
    program = """
        const page = new Client(url).keyspace(name).queryPage("by-customer", { equalTo: undefined });
        console.log(await page.catch(String));
    """
    assert output_of("node", program, cluster.url(), orders.name)[0].startswith("TypeError: expected a value")


def test_in_typescript_an_empty_object_before_options_is_no_value(in_node):
    with pytest.raises(TypeError, match="expected a value"):
        in_node.query_page("by-customer", {}, descending=True)
    assert keys(in_node.query("by-customer", {})) == ["ada", "bob", "eve"]
    assert keys(in_node.query("by-customer", {"gte": "bob"}, descending=True)) == ["eve", "bob"]


def test_in_typescript_a_bound_replaces_one_end_of_a_value_in_an_index_of_one_field(in_node):
    assert keys(in_node.query("by-day", 1, lte=2, page_size=1)) == ["bob", "eve"]
    page = in_node.query_page("by-day", 1, gte=0, page_size=1)
    rest = in_node.query("by-day", 1, gte=0, cursor=page.cursor)
    assert keys([*page.records, *rest]) == ["ada", "bob"]
    assert keys(in_node.query("by-customer", "ada", lte=2)) == ["ada"]
    with pytest.raises(Refused, match="the index has only 1"):
        in_node.query_page("by-day", equal_to=1, lte=2)


def test_no_object_or_list_is_a_value_or_a_bound(client, orders):
    table = client.keyspace(orders.name)
    for value in NOT_VALUES[:-1]:
        with pytest.raises(TypeError):
            table.query_page("by-customer", gte=value)
        with pytest.raises(TypeError):
            orders.query_page("by-customer", value)


@pytest.mark.parametrize("value", [[], {}], ids=["list", "object"])
def test_no_object_or_list_is_a_prefix_a_key_or_a_time(client, orders, value):
    table = client.keyspace(orders.name)
    for read in [
        lambda: list(table.changes(prefix=value, follow=False)),
        lambda: list(table.scan(value)),
        lambda: list(table.scan("", gte=value)),
        lambda: list(table.scan("", lt=value)),
        lambda: list(table.history("ada", since=value)),
        lambda: table.get("ada", at=value),
        lambda: table.erase_keys(value),
    ]:
        with pytest.raises(TypeError):
            read()
