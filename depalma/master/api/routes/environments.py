"""Says which package files and images a client has to bring, because the hosts cannot download them."""

from __future__ import annotations

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.job_pinning import find_image
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.model.software.environments import ClusterNeeds, EnvironmentCheck
from depalma.model.software.images import ImageAnswer, ImageQuestion

_CHECK = BodyDecoder(EnvironmentCheck)
_IMAGE = BodyDecoder(ImageQuestion)
_MAX_URLS = 32
_MAX_CHARACTERS = 4096


async def check(api: Api, request: web.Request) -> web.StreamResponse:
    """Asks hosts of each platform whether they reach some URLs, have a version of Python, and have an environment."""
    asked: EnvironmentCheck = await api.parsed(request, _CHECK)
    texts = (*asked.urls, asked.python, asked.environment)
    if len(asked.urls) > _MAX_URLS or any(len(text) > _MAX_CHARACTERS for text in texts):
        raise Problem("bad_request", f"at most {_MAX_URLS} URLs of {_MAX_CHARACTERS} characters can be checked")
    needs = await api.services.sessions.environments.needs(asked, api.caller.name if api.caller.proven else "")
    return api.reply(request, ClusterNeeds(needs))


async def check_image(api: Api, request: web.Request) -> web.StreamResponse:
    """Asks hosts whether they get an image without a login."""
    asked: ImageQuestion = await api.parsed(request, _IMAGE)
    return api.reply(request, await find_image(api, asked.reference))


ROUTES = (
    Route("POST", "/v1/environments/check", Permission.SUBMIT, check, Mode.READ,
          "Ask which package servers the hosts cannot reach", body=_CHECK, returns=ClusterNeeds),
    Route("POST", "/v1/images/check", Permission.SUBMIT, check_image, Mode.READ,
          "Ask whether the hosts can download a container image", body=_IMAGE, returns=ImageAnswer),
)  # fmt: skip
