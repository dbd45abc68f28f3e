"""The types of results."""

import asyncio
import contextlib
import dataclasses
import enum
import functools
import json
import sqlite3
import subprocess
import sys
from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated, Any, ClassVar, Generic, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID

import kvonce
import pydantic
import pytest
from support import Nodes, ok

T = TypeVar("T")
NOW = datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=UTC)
OrderId = NewType("OrderId", UUID)


class State(enum.Enum):
    PAID = "paid"
    LATE = 2


@dataclasses.dataclass(frozen=True)
class Paid:
    amount: Decimal
    span: tuple[int, int] = (1, 2)
    parts: "list[Paid]" = dataclasses.field(default_factory=list)


@dataclasses.dataclass(frozen=True)
class Refunded:
    amount: Decimal


@dataclasses.dataclass
class Page(Generic[T]):
    items: list[T]
    owner: "OnlyForTheTypeChecker"  # noqa: F821
    size: int = dataclasses.field(init=False, default=0)

    def __post_init__(self):
        self.owner += "!"


class Invoice(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    total: Decimal = pydantic.Field(serialization_alias="Total")
    due_at: datetime = pydantic.Field(alias="dueAt")


class Row(TypedDict):
    at: date


class Pair(NamedTuple):
    id: UUID
    count: int


def returning(value, hint):
    def fn(attempt):
        return value

    fn.__annotations__["return"] = hint
    return fn


def deliver_twice(fn, kind=kvonce.Client, **options):
    """Return the results of the first call and a duplicate, and what was stored."""
    nodes = Nodes()
    first = nodes.client(kind).once("c", "k", fn, **options)
    [completion] = nodes.bodies("complete")
    nodes.scripts["begin"] = [ok(status="duplicate", **completion)]
    return first, nodes.client(kind).once("c", "k", fn, **options), completion.get("result")


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Decimal, Decimal("1.10")),
        (datetime, NOW),
        (time, time(3, 4)),
        (timedelta, timedelta(days=400, microseconds=1)),
        (OrderId, UUID(int=1)),
        (State, State.LATE),
        (Annotated[bytes, "raw"], b"\xff\0"),
        (Paid, Paid(Decimal(2), parts=[Paid(Decimal(1))])),
        ("Paid | None", None),
        ("list[Paid | Refunded | str]", [Refunded(Decimal(1)), Paid(Decimal(1)), "1"]),
        (Decimal | str, Decimal(1)),
        (Page[UUID], Page([UUID(int=1)], "ada")),
        (Invoice, Invoice(total=Decimal("9.90"), dueAt=NOW)),
        (dict[UUID, list[Invoice]], {UUID(int=1): [Invoice(total=Decimal(1), dueAt=NOW)]}),
        (dict[int, Decimal], {1: Decimal(1)}),
        (dict[State, int], {State.PAID: 1, State.LATE: 2}),
        (tuple[date, Decimal], (NOW.date(), Decimal(1))),
        (tuple[bytes, ...], (b"a", b"b", b"")),
        (frozenset[int], frozenset([1])),
        (Sequence[datetime], [NOW]),
        (Row, {"at": NOW.date()}),
        (Pair, Pair(UUID(int=1), 2)),
    ],
)
def test_every_delivery_gets_an_equal_value_of_the_annotated_type(hint, value):
    first, duplicate, _ = deliver_twice(returning(value, hint))
    assert first == duplicate == value
    assert repr(first).replace("TzInfo(0)", "datetime.timezone.utc") == repr(value)


@pytest.mark.parametrize("hint", [Any, dict[int, tuple[int, int]], "Undefined", Paid, dict[int, Any] | Paid])
def test_a_json_result_is_unchanged(hint):
    assert deliver_twice(returning({1: (2, 3)}, hint)) == ({"1": [2, 3]}, {"1": [2, 3]}, '{"1":[2,3]}')


def test_an_enum_that_json_can_hold_is_stored_as_in_earlier_releases():
    status = enum.StrEnum("Status", ["PAID"])
    assert deliver_twice(returning(status.PAID, status | int)) == (status.PAID, status.PAID, '"paid"')


def test_the_type_is_found_however_the_function_is_passed(kind):
    def charge(order: "Undefined", attempt=None) -> "Decimal":  # noqa: F821
        return Decimal(1)

    for fn, options in [(functools.partial(charge, 1), {}), (lambda _: Decimal(1), {"result_type": Decimal})]:
        assert deliver_twice(fn, kind, **options) == (Decimal(1), Decimal(1), '"1"')
    assert Nodes().client().once("c", key=str)(charge)(1) == Decimal(1)


def test_without_a_type_every_delivery_gets_the_json_form():
    assert deliver_twice(lambda _: Refunded(Decimal(1)))[:2] == ({"amount": "1"}, {"amount": "1"})


def test_a_serializer_replaces_json(kind):
    serializer = SimpleNamespace(dumps=bytes, loads=set)
    assert deliver_twice(lambda _: {255}, kind, serializer=serializer)[:2] == ({255}, {255})
    with pytest.raises(kvonce.InvalidArgumentError, match="dumps and loads"):
        Nodes().client(kind).once("c", "k", pytest.fail, serializer=json.dumps)


@pytest.mark.parametrize(
    ("dumps", "loads", "stored"), [(lambda _: 1 / 0, bytes, ""), (lambda _: b"", bytes, ""), (str, json.loads, "é")]
)
def test_a_failing_serializer_never_reruns_the_function(dumps, loads, stored):
    nodes, serializer = Nodes(), SimpleNamespace(dumps=dumps, loads=loads)
    with pytest.raises(kvonce.ResultUnavailableError):
        nodes.client().once("c", "k", lambda _: "é", rerunnable=True, serializer=serializer)
    assert (nodes.calls(), nodes.bodies("complete")[0]["result"]) == (["begin", "complete"], stored)


def test_the_package_does_not_import_pydantic():
    subprocess.run([sys.executable, "-c", "import kvonce, sys; assert 'pydantic' not in sys.modules"], check=True)


@pytest.mark.parametrize(("stored", "expected"), [("", None), ("paid", "paid"), ('{"id": 1}', {"id": 1})])
def test_an_operators_result_need_not_be_json(kind, stored, expected):
    client = Nodes(begin=[ok(status="duplicate", result=stored, resolved=True)]).client(kind)
    assert client.once("c", "k", lambda _: pytest.fail("the function ran")) == expected


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Draft(pydantic.BaseModel):
    note: str = pydantic.Field(default="", exclude=True)


class Team(pydantic.BaseModel):
    subteams: "list[Team]"
    keys: "dict[str, DefinedLater | None]"


class DefinedLater(pydantic.BaseModel):
    key: pydantic.SecretBytes


class Box(pydantic.BaseModel, Generic[T]):
    content: T


@pydantic.dataclasses.dataclass
class Memo:
    text: str = pydantic.Field(default="", exclude=True)


@dataclasses.dataclass
class Card:
    pin: pydantic.Secret[int]


@pytest.mark.parametrize(
    ("hint", "place"),
    [
        (Login, "Login.password is a secret"),
        (Draft, "Draft.note is excluded"),
        (Team, "DefinedLater.key is a secret"),
        (Card, "Card.pin is a secret"),
        (pydantic.SecretStr, "the result is a secret"),
        ("dict[str, list[Login]] | None", "Login.password"),
        (Annotated[tuple[int, Draft], []], "Draft.note"),
        (Page[Draft], "Draft.note"),
        (Box[Card], "Card.pin"),
        (Box[Memo], "Memo.text"),
        (pydantic.RootModel[list[pydantic.SecretStr]], "root is a secret"),
    ],
)
def test_a_type_whose_json_hides_a_value_is_rejected_before_the_function_runs(kind, hint, place):
    nodes = Nodes()
    with pytest.raises(kvonce.InvalidArgumentError, match=f"{place}.*serializer"):
        nodes.client(kind).once("c", "k", returning(None, hint))
    assert nodes.calls() == []


def test_every_form_of_once_rejects_a_secret():
    async def sign_up_async(_) -> Login:
        pytest.fail("the function ran")

    sign_up = returning(None, Login)
    client, async_client = Nodes().client(), Nodes().client(kvonce.AsyncClient)
    inbox = kvonce.SqlInbox("sqlite", "c")
    with contextlib.closing(sqlite3.connect(":memory:")) as connection:
        for call in (
            lambda: client.once("c", "k", lambda _: None, result_type=Login),
            lambda: client.handle("c", "k", sign_up),
            lambda: client.once("c", key=str)(sign_up)(1),
            lambda: asyncio.run(async_client.handle("c", "k", sign_up_async)),
            lambda: asyncio.run(async_client.once("c", key=str)(sign_up_async)(1)),
            lambda: inbox.once(connection, "k", sign_up),
            lambda: asyncio.run(inbox.once_async(connection, "k", sign_up_async)),
        ):
            with pytest.raises(kvonce.InvalidArgumentError, match=r"Login\.password is a secret"):
                call()


@pytest.mark.parametrize("hint", [Any, dict[str, Any]])
def test_a_secret_that_the_annotation_does_not_show_is_not_stored_as_asterisks(hint):
    sign_up = returning({"logins": [Login(password="secret")]}, hint)
    with pytest.raises(kvonce.ResultUnavailableError, match=r"Login\.password is a secret.*serializer"):
        Nodes().client().once("c", "k", sign_up)
    inbox = kvonce.SqlInbox("sqlite", "c")
    with contextlib.closing(sqlite3.connect(":memory:")) as connection:
        inbox.create_schema(connection)
        connection.execute("BEGIN IMMEDIATE")
        with pytest.raises(TypeError, match=r"Login\.password is a secret.*serializer"):
            inbox.once(connection, "k", sign_up)


def test_a_result_without_an_annotation_may_contain_asterisks_and_excluded_fields():
    for value, stored in [(Box(content="*" * 10), {"content": "*" * 10}), (Draft(note="private"), {})]:
        assert deliver_twice(returning(value, Any))[:2] == (stored, stored)


class RevealedLogin(pydantic.BaseModel):
    password: pydantic.SecretStr
    token: Annotated[pydantic.SecretStr, pydantic.PlainSerializer(pydantic.SecretStr.get_secret_value)]

    @pydantic.field_serializer("password", when_used="json")
    def reveal(self, password):
        return password.get_secret_value()


@dataclasses.dataclass
class Signed:
    signing_key: ClassVar[pydantic.SecretStr]
    text: str


@pytest.mark.parametrize("value", [RevealedLogin(password="a", token="b"), Memo("kept"), Signed("text")])
def test_a_type_that_stores_all_of_its_values_is_accepted(value):
    assert deliver_twice(returning(value, type(value)))[:2] == (value, value)


def test_a_serializer_can_store_a_secret():
    login = Login(password="secret")
    serializer = SimpleNamespace(
        dumps=lambda login: login.password.get_secret_value(), loads=lambda data: Login(password=data.decode())
    )
    assert deliver_twice(returning(login, Login), serializer=serializer) == (login, login, "secret")
