"""Names that have moved to tests/support."""

from __future__ import annotations

from tests.support.fakes.etcd import (
    FakeClient,  # noqa: F401 - moved  # noqa: F401 - moved  # noqa: F401 - moved
    FakeEtcd,  # noqa: F401 - moved  # noqa: F401 - moved  # noqa: F401 - moved  # noqa: F401 - moved
)
