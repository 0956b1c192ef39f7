"""`ui`: opens the web UI, signed in."""

from __future__ import annotations

import os
import sys
import threading
import webbrowser
from urllib.parse import quote

import click

from depalma.client.routes import users as user_routes
from depalma.ctl.command import command
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import print_document
from depalma.ctl.session import CliSession, listens


@command(
    "ui",
    examples=(
        "depalmactl ui",
        "depalmactl ui jobs/42/why",
        "depalmactl ui --print                     # for a browser on another machine",
        "depalmactl ui --tunnel                    # no warning about the cluster's certificate",
    ),
)
@click.option("--print", "only_print", is_flag=True, help="Print the link instead of opening a browser.")
@click.option("--tunnel", is_flag=True, help="Serve the web UI by plain HTTP on 127.0.0.1, until interrupted.")
@click.option(
    "--port", type=Whole(1, 65_535), metavar="PORT", help="Open the tunnel on this port (default: any free one)."
)
@click.argument("page", default="", metavar="[PAGE]")
@click.pass_obj
def ui(session: CliSession, page: str, only_print: bool, tunnel: bool, port: int | None) -> None:
    """Open the web UI in a browser, signed in as you.

    The link works once, within two minutes. A browser warns about the masters' https until you import the cluster's
    ca.crt. With --tunnel that is not needed: this command checks the certificates, and switches to another master if
    one fails.
    """
    signed, leader_url = session.run(user_routes.sign_in())

    def show(origin: str) -> None:
        """Prints the one-time sign-in link for this base URL and, without `--print`, opens it in a browser."""
        url = f"{origin}/ui/{quote(page.lstrip('/').removeprefix('ui/'), safe='/?&=,%+:')}#code={signed['code']}"
        if session.structured:
            print_document(session, {"url": url, "expires_at": signed["expires_at"]})
        else:
            click.echo(url)
        if not only_print and not open_in_browser(url):
            session.narrate("no browser could be started here; open the link within two minutes")

    masters = list(dict.fromkeys([*session.connection.masters, leader_url]))
    if tunnel or port:
        from depalma.ctl.commands.watching import ui_tunnel

        ui_tunnel.serve(list(filter(None, masters)), session.connection.trust, port or 0, show)
        return
    origin = next(filter(listens, masters), masters[0])
    show(origin)
    if origin.startswith("https:"):
        session.narrate("if the browser warns: import the cluster's ca.crt as an authority, or use --tunnel")


def open_in_browser(url: str) -> bool:
    """Opens the URL in a graphical browser, and returns whether one was started."""
    # Without a display a text browser would be started, which cannot show the web UI.
    if sys.platform == "linux" and not any(map(os.environ.get, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))):
        return False
    opened: list[bool] = []
    # `webbrowser` waits for a program named in BROWSER to exit. One that still runs after 2 s counts as started.
    thread = threading.Thread(target=lambda: opened.append(webbrowser.open(url)), daemon=True)
    thread.start()
    thread.join(2.0)
    return all(opened)
