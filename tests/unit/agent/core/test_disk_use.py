"""A host tells the leader about blobs that the state does not name any more, or not yet."""

from __future__ import annotations

from typing import Any

from depalma.agent.core.disk_use import needs_blob
from depalma.agent.core.events import Uploaded
from depalma.model import JobSpec
from tests.unit.blobs.test_chunked_blobs import MANIFEST

REF = (1, 0, 1)


def test_uploaded_outputs_are_needed_while_their_report_is_not_committed(rig_of: Any) -> None:
    rig = rig_of()
    rig.assign(REF, spec=JobSpec(kind="command", argv=("true",), outputs=("*",)))
    rig.end(REF)
    assert not needs_blob(rig.core, MANIFEST.digest)

    rig(Uploaded(REF, outputs=MANIFEST.payload))

    assert needs_blob(rig.core, MANIFEST.digest)
