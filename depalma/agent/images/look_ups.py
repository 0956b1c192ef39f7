"""Looks up images for the leader. No login is used: those of the agent's account are not for its users."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from weakref import WeakValueDictionary

from depalma.agent.host.host_facts import printable
from depalma.images.document_cache import DocumentCache
from depalma.images.errors import ImageError, NotCached, Throttled
from depalma.images.references import Reference, parse_reference
from depalma.images.registry import Registry
from depalma.model.protocol import AskImage, PinnedImage

#: Together, these stay well below the time for which the leader waits for an answer.
_TIMEOUT_S, _PATIENCE_S = 5.0, 10.0


class ImageLookUps:
    """Answers from a cache, once the registry has confirmed the digest and that anybody may have the image."""

    def __init__(self, cache_directory: Path) -> None:
        self._cache = DocumentCache(cache_directory)
        #: By repository and digest, so that a slow mirror does not hold up other sources of the same image.
        self._locks: WeakValueDictionary[Reference, asyncio.Lock] = WeakValueDictionary()

    async def answer(self, question: AskImage) -> PinnedImage:
        """Returns the image, or why this host does not get it."""
        try:
            registry = Registry(
                question.reference,
                timeout_s=_TIMEOUT_S,
                patience_s=_PATIENCE_S,
                cache=self._cache,
                may_pull=question.may_pull,
            )
            digest = await asyncio.to_thread(_confirmed_digest, registry)
            pinned = parse_reference(question.reference)._replace(version=digest)
            async with self._locks.setdefault(pinned, asyncio.Lock()):  # Submissions that come at once share a pull.
                image = await asyncio.to_thread(registry.describe, digest, question.machines)
        except ImageError as error:
            return PinnedImage(
                question.request,
                None,
                printable(str(error)),
                is_throttled=isinstance(error, Throttled),
                needs_pull=isinstance(error, NotCached),
            )
        return PinnedImage(question.request, image)


def _confirmed_digest(registry: Registry) -> str:
    """Returns the digest of the image, after the registry has confirmed that it is available without a login."""
    digest = registry.pin()
    if registry.is_named_by_digest:  # Then `pin` has asked nothing, but the image may have become private.
        with suppress(Throttled):  # All that the cache holds was public when it came.
            registry.check_manifest(digest)
    return digest
