"""The whole HTTP application of a master: the API, and what the web UI adds to it."""

from __future__ import annotations

from aiohttp import web

from depalma.master.api.app import API, API_ROUTES, make_api, problem_of
from depalma.master.api.services import Services
from depalma.master.web import files, watchers
from depalma.master.web.feeds import Feeds

ROUTES = (*API_ROUTES, *files.ROUTES, *watchers.ROUTES)


def make_app(services: Services) -> web.Application:
    """Returns the aiohttp application of one master; run it with AppRunner."""
    app = make_api(services, ROUTES)
    app[watchers.WATCHERS] = watchers.Watchers(app[API], Feeds(app[API], problem_of))

    async def stop(_: web.Application) -> None:
        app[watchers.WATCHERS].close()

    app.on_shutdown.append(stop)
    return app
