"""`tools/check_source.py` finds an import cycle, however the import is written."""

import pytest

from check_source import import_cycles


def complaints_about(source, tmp_path):
    package = tmp_path / "src" / "shop"
    package.mkdir(parents=True)
    (package / "cart.py").write_text("from shop.stock import Item")
    (package / "stock.py").write_text(source)
    return list(import_cycles(sorted(package.iterdir())))


@pytest.mark.parametrize("scope", ["", "if TYPE_CHECKING:\n    ", "def later():\n    "])
@pytest.mark.parametrize(
    "statement",
    [
        "import shop.cart",
        "from shop import cart as basket",
        "from shop import (\n    tax,  # (net)\n    cart,\n)",
        "from shop.cart import Cart",
        "from shop.cart import *",
    ],
)
def test_a_cycle_is_reported(scope, statement, tmp_path):
    (complaint,) = complaints_about(scope + statement, tmp_path)
    assert complaint.endswith("import cycle: shop.cart -> shop.stock -> shop.cart")


def test_an_example_in_a_docstring_is_not_an_import(tmp_path):
    assert complaints_about('"""Usage:\n\n    import shop.cart\n"""', tmp_path) == []
