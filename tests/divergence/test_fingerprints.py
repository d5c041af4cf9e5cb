"""A fingerprint changes with the code that a command runs, and with nothing else."""

import ast
import sys
from importlib import import_module
from unittest.mock import patch

import pytest

from paxos.objects import with_objects
from paxos.state_machine._fingerprints.command_code import changed_commands, fingerprints_of

PRICES = """
TAX = 101
SHIPPING = 102
UNUSED = 201

def discount():
    return 103
"""

SHOP = """
import functools, time
from typing import Annotated, ClassVar
from msgspec import Struct
from paxos.state_machine import Since, TypedStateMachine, command
import shop_prices
from shop_prices import TAX, discount

BASE = 104
PLANS = {"basic": BASE}
PLANS["pro"] = 105
STARTED = time.time_ns()
cents = 202

@functools.cache
def cached(step=106):
    return step and cached(0)

def audited(method):
    @functools.wraps(method)
    def run(self):
        return method(self) + 107
    return run

class Order(Struct):
    count: int = 116
    note: Annotated[int, Since(2)] = 203

    def __post_init__(self):
        self.count += 117

    def total(self):
        return 108

class Base(TypedStateMachine):
    runs_on_every_node = True
    fee: int = 109
    LIMIT: ClassVar[int] = 110

    def helper(self):
        return 111

    @command
    def other(self) -> int:
        return 204

class Shop(Base):
    @audited
    def helper(self):
        return super().helper() + self.rate + self.fixed() + 112

    @property
    def rate(self):
        return 113

    @staticmethod
    def fixed():
        return 114

    @command
    def buy(self, plan: str) -> str:
        'Docstring 205'
        cents = PLANS[plan] + TAX + shop_prices.SHIPPING + discount() + 115  # comment 206
        cents += cached() + Order().total() + self.helper() + self.fee + Shop.LIMIT
        Shop.other.call()
        return f"{cents:>{STARTED}} " "and" f" {plan=!r:3} \\N{EURO SIGN}{[x for x in plan]}"
"""


def fingerprints(directory, old="", new=""):
    directory.mkdir()
    (directory / "shop_prices.py").write_text(PRICES.replace(old, new))
    (directory / "shop_class.py").write_text(SHOP.replace(old, new))
    sys.path.append(str(directory))
    try:
        return fingerprints_of(import_module("shop_class").Shop())
    finally:
        sys.path.pop()
        del sys.modules["shop_class"], sys.modules["shop_prices"]


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    return fingerprints(tmp_path_factory.mktemp("shop") / "old")


@pytest.mark.parametrize("number", range(101, 118))
def test_an_edit_of_what_a_command_reaches_changes_only_its_fingerprint(tmp_path, original, number):
    edited = fingerprints(tmp_path / "new", str(number), "999")
    assert changed_commands(original, edited) == {"buy"}


def test_making_a_command_atomic_is_an_edit(tmp_path, original):
    edited = fingerprints(tmp_path / "new", "@command", "@command(atomic=True)")
    assert changed_commands(original, edited) == {"buy", "other"}


HARMLESS = [
    *[(str(number), "999") for number in range(201, 207)],
    ("\n\n", "\n\n# a comment\n\n"),
    ("PLANS[plan]", "(PLANS[\nplan\n])"),
    ("'Docstring 205'", ""),
    ('"basic"', "u'basic'"),
    ("@command", "@command(\nadds_data=True)"),
    ("@command", "@command(atomic=False)"),
]


@pytest.mark.parametrize(("old", "new"), HARMLESS)
def test_no_other_edit_changes_a_fingerprint(tmp_path, original, old, new):
    assert fingerprints(tmp_path / "new", old, new)["buy"] == original["buy"]


def test_fingerprints_are_the_same_in_every_python_and_release(original):
    assert original == {"buy": 2725049575, "other": 1542119688}


def test_a_command_without_source_counts_as_unchanged(original):
    namespace = {"__name__": "generated"}
    source = "from paxos.state_machine import *\nclass Shop(TypedStateMachine):\n"
    exec(source + " @command\n def buy(self) -> None: pass", namespace)  # noqa: S102 - fixed text
    assert changed_commands(original, fingerprints_of(namespace["Shop"]())) == set()


LATE_MODULES = {
    "__init__": "from .fee import fee",
    "fee": "from .tables import tax\nUNUSED = 201\ndef fee():\n from .shop import Shop\n"
    " return Shop.other.call() and tax.RATE + 101",
    "tables/tax": "BASE = 102\nRATE = 2 * BASE",
    "shop": """
from paxos.state_machine import TypedStateMachine, command

class Shop(TypedStateMachine):
    @command
    def buy(self) -> int:
        import json, __main__, missing
        json.dumps(__main__.name, missing.name)
        {use}

    @command
    def other(self) -> int:
        return 202
""",
}

LATE_USES = [
    "from late_app.fee import fee as cost; return cost()",
    "from . import fee; return fee()",
    "import late_app.fee; return late_app.fee()",
    "import late_app as app; return app.fee()",
]


def late_fingerprint(directory, use, old="", new="", *, is_loaded=False):
    for name, source in LATE_MODULES.items():
        file = directory / "late_app" / f"{name}.py"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(source.format(use=use).replace(old, new))
    with patch.object(sys, "path", [str(directory), *sys.path]), patch.dict(sys.modules):
        machine = import_module("late_app.shop").Shop()
        if not is_loaded:
            for name in [name for name in sys.modules if name.startswith("late_app")]:
                del sys.modules[name]
        fingerprint = fingerprints_of(machine)["buy"]
        assert ("late_app" in sys.modules) == is_loaded
        return fingerprint


@pytest.mark.parametrize("use", LATE_USES)
def test_a_fingerprint_covers_just_what_a_command_imports_and_uses(tmp_path, use):
    before = late_fingerprint(tmp_path / "old", use)
    edits = ["101", "102", "201", "202"]
    seen = [old for old in edits if late_fingerprint(tmp_path / old, use, old, "9") != before]
    assert seen == ["101", "102"]


@pytest.mark.parametrize("is_loaded", [False, True])
def test_a_fingerprint_is_the_same_before_and_after_an_import(tmp_path, is_loaded):
    assert late_fingerprint(tmp_path, LATE_USES[0], is_loaded=is_loaded) == 2786835254


LIBRARY_USES = {
    "module": ("pricing.py", "import pricing", "pricing.fee()"),
    "package": ("pricing/__init__.py", "from pricing import fee", "fee()"),
    "namespace package": ("pricing/fees.py", "from pricing.fees import fee", "fee()"),
    "late import": ("pricing/__init__.py", "", "from pricing import fee; fee()"),
}


def beside_library(directory, kind, *, fee=1, tax=1, listed=None, recorded=(), wrap=with_objects):
    """Install a library next to the application, as `pip install --target` does."""
    file, imports, use = LIBRARY_USES[kind]
    files = {
        file: f"def fee(): return {fee}",
        "pricing-1.dist-info/RECORD": f"{listed or file},sha256=x,1\n",
        "till.py": f"from paxos.state_machine import *\n{imports}\n"
        f"class Till(TypedStateMachine):\n @command\n def buy(self) -> int: {use}; return {tax}",
    }
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    with patch.object(sys, "path", [str(directory), *sys.path]), patch.dict(sys.modules):
        return fingerprints_of(wrap(import_module("till").Till)(), recorded)


@pytest.mark.parametrize("kind", LIBRARY_USES)
def test_a_library_counts_as_one_wherever_it_is_installed(tmp_path, kind):
    upgraded = beside_library(tmp_path / "vendor", kind, fee=2)
    assert upgraded == beside_library(tmp_path / "site-packages", kind)


@pytest.mark.parametrize("kind", LIBRARY_USES)
def test_a_file_that_no_installer_lists_belongs_to_the_application(tmp_path, kind):
    before = beside_library(tmp_path / "old", kind, listed="other.py")
    assert beside_library(tmp_path / "new", kind, listed="other.py", fee=2) != before


@pytest.mark.parametrize("kind", LIBRARY_USES)
def test_a_recorded_fingerprint_that_covers_a_library_keeps_its_meaning(tmp_path, kind):
    released = beside_library(tmp_path / "released", kind, listed="other.py")
    edited = beside_library(tmp_path / "edited", kind, tax=2, recorded=[released])
    assert edited != released
    assert beside_library(tmp_path / "library", kind, fee=2, recorded=[released]) != released
    assert beside_library(tmp_path / "same", kind, recorded=[released]) == released
    assert beside_library(tmp_path / "back", kind, recorded=[released, edited]) == released


@pytest.mark.parametrize("kind", LIBRARY_USES)
def test_a_machine_without_objects_has_the_fingerprints_of_earlier_releases(tmp_path, kind):
    released = beside_library(tmp_path / "released", kind, listed="other.py")
    assert beside_library(tmp_path / "plain", kind, wrap=lambda cls: cls) == released


@pytest.mark.parametrize("kind", LIBRARY_USES)
def test_a_recorded_fingerprint_stays_if_the_class_is_tried_without_objects(tmp_path, kind):
    node = beside_library(tmp_path / "node", kind)
    assert beside_library(tmp_path / "trial", kind, recorded=[node], wrap=lambda cls: cls) == node


RECORDS = """
class Record{n}(Base):
    def check(self):
        import shop_prices
        return self.child.validate() + shop_prices.discount() + {n}
"""


def class_with_records(count):
    source = "from paxos.state_machine import *\nimport shop_prices\n"
    source += "class Base:\n def validate(self): return self.check()\n"
    source += "".join(RECORDS.format(n=n) for n in range(count))
    source += "class Shop(TypedStateMachine):\n"
    command = " @command\n def buy{n}(self) -> int: return Record{n}().validate() + x.check()\n"
    return source + "".join(command.format(n=n) for n in range(count))


def test_inherited_methods_are_followed_as_in_every_release(tmp_path):
    found = fingerprints(tmp_path / "shop", SHOP, class_with_records(2))
    assert found == {"buy0": 4160876490, "buy1": 537146696}


def test_each_definition_is_analyzed_once_for_all_commands(tmp_path):
    walks = []
    for count in 3, 30:
        with patch.object(ast, "walk", wraps=ast.walk) as walk:
            fingerprints(tmp_path / str(count), SHOP, class_with_records(count))
        walks.append(walk.call_count)
    assert 0 < walks[1] <= 10 * walks[0]
