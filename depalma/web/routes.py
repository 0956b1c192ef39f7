"""What the web UI adds to a master's HTTP interface."""

from __future__ import annotations

from aiohttp import web

from depalma.api.context import Api
from depalma.api.views import alerts, cluster, code, graph, history, job, job_search, output, result_files, why
from depalma.api.views.caches import CACHES, Caches
from depalma.web import files, watchers
from depalma.web.feeds import Explain, Feeds

ROUTES = (
    *files.ROUTES,
    *watchers.ROUTES,
    *cluster.ROUTES,
    *alerts.ROUTES,
    *graph.ROUTES,
    *job_search.ROUTES,
    *job.ROUTES,
    *result_files.ROUTES,
    *output.ROUTES,
    *why.ROUTES,
    *code.ROUTES,
    *history.ROUTES,
)


def install(app: web.Application, api: Api, explain: Explain) -> None:
    """Gives the application what the handlers of ROUTES share."""
    app[CACHES] = Caches()
    api.services.notifier.watch(app[CACHES].changed)
    app[watchers.WATCHERS] = watchers.Watchers(api, Feeds(api, explain))

    async def stop(_: web.Application) -> None:
        app[watchers.WATCHERS].close()

    app.on_shutdown.append(stop)
