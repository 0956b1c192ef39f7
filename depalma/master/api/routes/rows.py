"""/internal/rows: masters complete each other's archived jobs, curves, history and audit log."""

from __future__ import annotations

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.jobarchive.files import ArchivePaused
from depalma.master.jobarchive.replication import ROWS_PATH, Answer, Question

_QUESTION = BodyDecoder(Question)


async def rows(api: Api, request: web.Request) -> web.StreamResponse:
    """Gives another master the checksums or the rows of a store."""
    question: Question = await api.parsed(request, _QUESTION)
    services = api.services
    stores = {each.NAME: each for each in (services.archive, services.archive.curves, services.history, services.audit)}
    if question.store not in stores:
        raise Problem("bad_field", f"store: {question.store!r} given; allowed: {', '.join(stores)}")
    try:
        return api.reply(request, await stores[question.store].answer(question))
    except (ArchivePaused, OSError) as error:
        raise Problem("events_gone", f"the {question.store} cannot be read: {error}") from None


ROUTES = (
    Route("POST", ROWS_PATH, Permission.MASTER, rows, Mode.LOCAL, "Give rows that another master lacks",
          body=_QUESTION, returns=Answer),
)  # fmt: skip
