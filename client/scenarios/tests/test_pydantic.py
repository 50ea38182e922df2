"""A node takes the schemas that Pydantic writes, and judges values as Pydantic does."""

import enum
import json
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID

import pytest
import starling
from pydantic import BaseModel, ConfigDict, EmailStr, Field, HttpUrl, ValidationError


class State(enum.StrEnum):
    PLACED = "placed"
    PAID = "paid"


class Line(BaseModel):
    model_config = ConfigDict(extra="forbid")
    sku: str = Field(pattern=r"^[A-Z]{2}-\d+$", description="The article")
    count: int = Field(1, ge=1, lt=100)


class Card(BaseModel):
    kind: Literal["card"]
    digits: str = Field(min_length=4, max_length=4)


class Transfer(BaseModel):
    kind: Literal["transfer"]
    iban: str


class Order(BaseModel):
    number: int
    state: State = State.PLACED
    lines: list[Line] = Field([], max_length=2)
    gift: Line | None = None
    note: str | None = Field(None, max_length=3)
    urgent: bool = False
    weight: float = Field(1, gt=0, le=30.5)
    boxes: int = Field(6, multiple_of=6)
    step: float = Field(0, multiple_of=0.1)
    level: Literal[1, 2, "top"] = 1
    reference: int | str = 0
    payment: Annotated[Card | Transfer, Field(discriminator="kind")] | None = None
    totals: dict[str, int] = {}
    by_state: dict[State, int] = {}
    by_code: dict[Annotated[str, Field(pattern="^[a-z]+$")], int] = {}
    place: tuple[float, float] = (0, 0)
    tags: set[str] = set()
    word: str = Field("a", pattern=r"^\w+$")
    extra: Any = None
    ship_to: str = Field("", alias="shipTo")
    email: EmailStr | None = None
    link: HttpUrl | None = None
    id: UUID | None = None
    day: date | None = None
    placed: datetime | None = None
    within: timedelta | None = None
    price: Decimal = Decimal(0)
    cost: Decimal = Field(Decimal(0), ge=0, max_digits=5, decimal_places=2)


# For each field, values that both accept, and values that both refuse.
AGREED = {
    "number": ([0, -(2**63), 2**80, 1.0], [1.5, None, "one", [1]]),
    "state": (["paid"], ["PAID", 1, None]),
    "lines": (
        [[], [{"sku": "AB-1"}, {"sku": "CD-22", "count": 99}]],
        [{}, [{}], [{"sku": "ab-1"}], [{"sku": "AB-1\n"}], [{"sku": "AB-1", "size": 1}], [{"sku": "AB-1"}] * 3],
    ),
    "gift": ([None, {"sku": "AB-1"}], [{"sku": "AB-1", "count": 0}, {"sku": "AB-1", "count": 100}]),
    "note": ([None, "", "😀😀😀"], ["four", 1]),
    "urgent": ([True], [None, 2]),
    "weight": ([30.5, 1, 1e-9], [0, 30.51]),
    "boxes": ([0, -12], [7]),
    "step": ([0.5, 0.3, 2], [0.25]),
    "level": ([2, "top"], [3, "1"]),
    "reference": ([1, "one"], [None, 1.5]),
    "payment": (
        [{"kind": "card", "digits": "1234"}, {"kind": "transfer", "iban": "NO93", "bank": "any"}],
        [{"kind": "card", "iban": "NO93"}, {"kind": "cash"}, {"digits": "1234"}, {"kind": "card", "digits": "1"}],
    ),
    "totals": ([{}, {"a": 1}], [{"a": "b"}, []]),
    "by_state": ([{"paid": 1}], [{"lost": 1}]),
    "by_code": ([{"a": 1}], [{"a": "b"}]),
    "place": ([[1, 2.5]], [[1], [1, 2, 3], [1, "b"]]),
    "tags": ([["a", "b"]], [[1]]),
    "word": (["a_1"], ["a b"]),
    "extra": ([None, {"a": [1]}], []),
    "shipTo": (["Oslo"], [1]),
    "unknown": ([1], []),
    "email": (["ann@example.com"], ["ann", "a b@example.com", 1]),
    "link": (["https://example.com/a"], ["", "example", 1]),
    "id": (["123e4567-e89b-42d3-a456-426614174000"], ["123", 1]),
    "day": (["2024-02-29"], ["2026-02-29", []]),
    "placed": (["2026-02-28T10:00:00Z", "2026-02-28T10:00:00"], ["soon", "2026-02-28T24:00:00Z"]),
    "within": (["PT5M"], [[]]),
    "price": (["19.99", "-0.5", 19.99, 3], [None, []]),
    "cost": (["999.99", 0.5], [-1]),
}
# What Pydantic's schema does not say, or says only as a format that a node checks leniently or not at all.
ONLY_THE_NODE_ACCEPTS = [
    ("email", "ann@example"),
    ("link", "ftp://example.com"),
    ("within", "soon"),
    ("price", "much"),
    ("by_code", {"A": 1}),
    ("cost", "-1"),
    ("cost", 0.125),
]
# What Pydantic converts.
ONLY_PYDANTIC_ACCEPTS = [
    ("number", "1"),
    ("urgent", 1),
    ("placed", 1_800_000_000),
    ("tags", ["a", "a"]),
    ("id", "123e4567e89b42d3a456426614174000"),
    ("placed", "2026-02-28"),
]


def is_valid(value):
    try:
        Order.model_validate_json(json.dumps(value))
    except ValidationError:
        return False
    return True


def are_stored(orders, values):
    with pytest.raises(starling.BatchError) as caught:
        orders.batch([starling.Put(str(at), it) for at, it in enumerate(values)])
    assert all(isinstance(it, starling.Written | starling.SchemaViolation) for it in caught.value.results)
    return [isinstance(it, starling.Written) for it in caught.value.results]


@pytest.fixture
def orders(cluster, create):
    with starling.Client(cluster.url()) as client:
        yield create(client)


def test_a_node_judges_values_as_pydantic_does(orders):
    assert orders.set_schema(Order).schema == Order.model_json_schema()
    assert not orders.set_schema(Order).changed
    cases = [(name, it, True, True) for name, (good, _) in AGREED.items() for it in good]
    cases += [(name, it, False, False) for name, (_, bad) in AGREED.items() for it in bad]
    cases += [(name, it, False, True) for name, it in ONLY_THE_NODE_ACCEPTS]
    cases += [(name, it, True, False) for name, it in ONLY_PYDANTIC_ACCEPTS]
    values = [{"number": 1, name: it} for name, it, _, _ in cases]
    verdicts = zip(cases, map(is_valid, values), are_stored(orders, values), strict=True)
    assert [(*case[:2], valid, stored) for case, valid, stored in verdicts if case[2:] != (valid, stored)] == []

    dumped = [Order.model_validate(it).model_dump_json(by_alias=True) for it in values if is_valid(it)]
    assert are_stored(orders, [*dumped, "{}"]) == [True] * len(dumped) + [False]


def test_a_model_may_gain_an_optional_field_but_not_a_required_one(orders):
    class Wrapped(Order):
        paper: Line | None = None

    class Signed(Wrapped):
        signature: str

    orders.set_schema(Order)
    orders.put("7", Order(number=7).model_dump_json(by_alias=True))
    fields = {it.name: it for it in orders.set_schema(Wrapped).fields}
    assert (fields["lines[].sku"].description, fields["paper"].nullable) == ("The article", True)
    with pytest.raises(starling.BreakingChange, match="signature"):
        orders.set_schema(Signed)
    with pytest.raises(starling.SchemaViolation) as caught:
        orders.put("8", {"number": 8, "paper": {"sku": "AB-1", "count": 0}})
    assert (caught.value.field, caught.value.rule) == ("paper.count", "minimum")
