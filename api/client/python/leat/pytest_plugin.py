"""The pytest fixture leat_broker. pytest loads this module by itself once the package is installed."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from leat.testing import Broker


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("leat_config", "configuration file of leat_broker, relative to pytest's root directory")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "leat_config(file): configuration file of leat_broker, relative to the test's")


@pytest.fixture
def leat_broker(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """A real, empty broker, with the configuration file that the marker or the setting leat_config names."""
    if marker := request.node.get_closest_marker("leat_config"):
        file = marker.args[0] and request.path.parent / marker.args[0]
    else:
        file = request.config.getini("leat_config") and request.config.rootpath / request.config.getini("leat_config")
    with Broker(file) as broker:
        yield broker
