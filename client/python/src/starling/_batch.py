"""Sends a batch, and repeats the operations that have not succeeded yet."""

from time import monotonic

from ._call import Call
from ._cluster import Cluster
from ._encoding import Json, dumps
from ._errors import BatchError, Error, OutcomeUnknown, Unavailable, is_late, may_have_happened, of_problem, unknown
from ._records import Record, Written

Result = Record | Written | None

ABSENT = ("KeyUnknown", "KeyDeleted", "KeyExpired")
# The seconds that a node gets for each operation.
OPERATION = 0.002


def result_of(answer: Json) -> Result | Error:
    if answer["status"] == 200:
        return Record(answer) if "key" in answer else Written.of(answer)
    return None if answer["code"] in ABSENT else of_problem(answer)


async def run(cluster: Cluster, call: Call, operations: list[Json]) -> list[Result]:
    results: dict[int, Result | Error] = {}
    maybe_done: set[int] = set()
    left = list(range(len(operations)))
    deadline = cluster.deadline(call.timeout)
    while left:
        call.body = dumps({"operations": [operations[at] for at in left]})
        call.extra = OPERATION * len(left)
        call.timeout = deadline - monotonic()
        open_before = call.open
        try:
            response = await cluster.request(call)
        except Error:
            if not results:
                raise
            break
        finally:
            maybe_done.update(left if call.open > open_before else [])
        answers = dict(zip(left, response.json()["results"], strict=True))
        for at, answer in answers.items():
            result = results[at] = (answer.get("differs") and cluster.differs(call)) or result_of(answer)
            if may_have_happened(answer):
                maybe_done.add(at)
            elif answer["status"] == 200 or (
                isinstance(result, Error) and call.is_final(result, answer, "starling-cluster" in response.headers)
            ):
                maybe_done.discard(at)
        if any(map(may_have_happened, answers.values())):
            call.leave_open()
            cluster.link.limits.end(call)
        if any(map(is_late, answers.values())):
            call.patience *= 2
        if left := [at for at in left if isinstance(results[at], Unavailable)]:
            cluster.nodes.fail(call.node)
            await cluster.pause(deadline)
    for at in maybe_done:
        if isinstance(result := results[at], Error) and call.request_id and operations[at]["action"] != "get":
            results[at] = unknown(result, call.request_id)
    if errors := [it for it in results.values() if isinstance(it, Error)]:
        worst = max(errors, key=lambda it: isinstance(it, OutcomeUnknown))
        failure = BatchError(f"{len(errors)} of {len(results)} operations have failed: {worst}", worst.code)
        failure.kind = worst.kind
        failure.results = list(results.values())
        raise failure
    return [it for it in results.values() if not isinstance(it, Error)]
