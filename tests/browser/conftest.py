"""These tests need a Chromium, which CI installs."""

from __future__ import annotations

import pytest

from tests.browser.driver import find_chromium
from tests.system.conftest import start_cluster  # noqa: F401


@pytest.fixture(autouse=True, scope="session")
def _needs_chromium() -> None:
    if find_chromium() is None:
        pytest.skip("no chromium on PATH: install it, or name it in CHROMIUM")
