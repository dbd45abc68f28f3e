"""The fixture that pytest loads from the installed package.

If the package is on the import path but not installed, run `pytest -p kvonce.pytest_plugin`.
"""

from collections.abc import Iterator

import pytest

from .testing import LocalNode


@pytest.fixture
def kvnode() -> Iterator[LocalNode]:
    """An empty one-node cluster for this test. Pass its `url` to a client."""
    with LocalNode() as node:
        yield node
