"""Sends a batch, and repeats the operations that have not succeeded yet."""

from dataclasses import replace
from time import monotonic

from ._cluster import Call, Cluster
from ._encoding import Json, dumps
from ._errors import BatchError, Error, OutcomeUnknown, Unavailable, may_have_happened, of_problem, settle
from ._records import Record, Written

Result = Record | Written | None

ABSENT = ("KeyUnknown", "KeyDeleted", "KeyExpired")


def result_of(answer: Json) -> Result | Error:
    if answer["status"] == 200:
        return Record(answer) if "key" in answer else Written.of(answer)
    return None if answer["code"] in ABSENT else of_problem(answer)


async def run(cluster: Cluster, template: Call, operations: list[Json]) -> list[Result]:
    results: dict[int, Result | Error] = {}
    maybe_done: set[int] = set()
    left = list(range(len(operations)))
    deadline = cluster.deadline(template.timeout)
    while left:
        body = dumps({"operations": [operations[at] for at in left]})
        call = replace(template, body=body, timeout=deadline - monotonic())
        try:
            answers = (await cluster.request(call)).json()["results"]
        except Error:
            if not results:
                raise
            break
        finally:
            maybe_done.update(left if call.is_open else [])
        for at, answer in zip(left, answers, strict=True):
            results[at] = result_of(answer)
            if may_have_happened(answer):
                maybe_done.add(at)
        if left := [at for at in left if isinstance(results[at], Unavailable)]:
            cluster.nodes.fail(call.node)
            await cluster.pause()
    for at in maybe_done:
        if isinstance(result := results[at], Error) and operations[at]["action"] != "get":
            results[at] = settle(result, template.request_id)
    if errors := [it for it in results.values() if isinstance(it, Error)]:
        worst = max(errors, key=lambda it: isinstance(it, OutcomeUnknown))
        failure = BatchError(f"{len(errors)} of {len(results)} operations have failed: {worst}", worst.code)
        failure.kind = worst.kind
        failure.results = list(results.values())
        raise failure
    return [it for it in results.values() if not isinstance(it, Error)]
