"""/v1/slurm: how this cluster wants the directives of Slurm scripts translated. Clients do that."""

from __future__ import annotations

from aiohttp import web
from msgspec import Struct

from depalma.master.api.context import Api
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route


class SlurmSettings(Struct, frozen=True):
    cluster: str
    translations: dict[str, str]  #: the setting `slurm`


async def settings(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the cluster's name, and its settings for translating Slurm directives."""
    config = api.services.config
    return api.reply(request, SlurmSettings(config.cluster, config.settings.slurm))


ROUTES = (
    Route("GET", "/v1/slurm", Permission.VIEW, settings, Mode.READ, "Show how Slurm's directives are translated",
          query=READ_QUERY, returns=SlurmSettings),
)  # fmt: skip
