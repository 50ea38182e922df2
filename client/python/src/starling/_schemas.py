"""Reads, changes, checks and infers the schema of a keyspace."""

from collections.abc import AsyncGenerator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol

from ._call import Call
from ._cluster import Cluster
from ._encoding import Json, dumps, present
from ._records import Misfit


class Model(Protocol):
    """A class that describes its own JSON, as the models of Pydantic do."""

    def model_json_schema(self) -> Mapping[str, Any]: ...


Schema = Mapping[str, Any] | bool | Model


@dataclass(frozen=True, slots=True)
class SchemaField:
    """A field that a schema describes. The `name` of a nested field is a path, such as "items[].sku"."""

    name: str
    type: str
    required: bool
    nullable: bool
    description: str | None


@dataclass(frozen=True, slots=True)
class SchemaVersion:
    """One change of a keyspace's schema. `removed` means that it left the keyspace without a schema."""

    version: int
    created: datetime
    forced: bool
    removed: bool


@dataclass(frozen=True, slots=True)
class Contract:
    """The owner of a keyspace, and one version of its JSON Schema.

    `schema` is None if the keyspace has none, and `version` is 0 if it never had one. `versions` is oldest first.
    """

    owner: str | None
    version: int
    schema: Json | bool | None
    fields: list[SchemaField]
    versions: list[SchemaVersion]


@dataclass(frozen=True, slots=True)
class ContractAltered(Contract):
    """The contract after `set_schema`. `unconfirmed` has the ids of the nodes that may not enforce it yet."""

    changed: bool
    unconfirmed: list[int]


@dataclass(frozen=True, slots=True)
class Inferred:
    """A proposed schema. `values` counts the values that were read, and `not_json` those that were not JSON."""

    schema: Json
    values: int
    not_json: int


def schema_json(schema: Schema | None) -> Json | bool | None:
    if schema is None or isinstance(schema, bool):
        return schema
    if isinstance(schema, Mapping):
        return dict(schema)
    if not hasattr(schema, "model_json_schema"):
        raise TypeError(f"expected a JSON Schema as a dict, or a Pydantic model, not {type(schema).__name__}")
    return dict(schema.model_json_schema())


def contract_fields(answer: Json) -> Json:
    fields = [
        SchemaField(it["name"], it["type"], it["required"], it["nullable"], it["description"])
        for it in answer["fields"]
    ]
    versions = [
        SchemaVersion(it["version"], datetime.fromisoformat(it["created"]), it["forced"], it["removed"])
        for it in answer["versions"]
    ]
    return {name: answer[name] for name in ("owner", "version", "schema")} | {"fields": fields, "versions": versions}


async def read(cluster: Cluster, keyspace: str, version: int | None, timeout: float | None) -> Contract:
    call = Call("GET", f"{keyspace}/schema", {"version": version}, timeout=timeout)
    return Contract(**contract_fields((await cluster.request(call)).json()))


async def alter(cluster: Cluster, keyspace: str, change: Json, timeout: float | None) -> ContractAltered:
    """Repeats the request for as long as the node answers that it has more stored values to check."""
    while True:
        call = Call("PUT", f"{keyspace}/schema", body=dumps(change), timeout=timeout, answer="slow").named()
        response = await cluster.request(call)
        answer = response.json()
        if response.status_code != 202:
            outcome = {"changed": answer["changed"], "unconfirmed": answer["unconfirmed"]}
            return ContractAltered(**contract_fields(answer), **outcome)
        change = change | {"cursor": answer["cursor"]}


async def check(
    cluster: Cluster, keyspace: str, schema: Json | bool | None, timeout: float | None
) -> AsyncGenerator[Misfit]:
    cursor = None
    while True:
        body = dumps(present(schema=schema, cursor=cursor))
        call = Call("POST", f"{keyspace}/schema/check", body=body, timeout=timeout, answer="slow")
        page = (await cluster.request(call)).json()
        for misfit in page["misfits"]:
            yield Misfit.of(misfit)
        if (cursor := page["cursor"]) is None:
            return


async def infer(cluster: Cluster, keyspace: str, limit: int | None, timeout: float | None) -> Inferred:
    call = Call("GET", f"{keyspace}/schema/inferred", {"limit": limit}, timeout=timeout, answer="slow")
    answer = (await cluster.request(call)).json()
    return Inferred(answer["schema"], answer["values"], answer["not_json"])
