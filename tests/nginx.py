"""A real nginx on loopback in front of a cluster: as the manual configures it, and as people first try it."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest
import trustme

from chaos.waiting import wait_until
from depalma.ctl.session import listens
from tests.support.one_master import free_port

MANUAL = Path(__file__).parents[1] / "docs" / "operations" / "networks.md"
_CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log access.log;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    {of_the_manual}
    server {{
        listen 127.0.0.1:{port};
        proxy_http_version 1.0;
        proxy_ssl_protocols TLSv1.3;
        location / {{ proxy_pass {scheme}://depalma; }}
        location /no-websockets/ {{ proxy_pass {scheme}://depalma/; proxy_set_header Host $http_host; }}
        location /moved/ {{ return 301 {documented}; }}
        location /nothing/ {{ return 404; }}
        location /login/ {{ default_type text/html; return 200 "<html>Please log in</html>"; }}
    }}
}}
"""


class Nginx(NamedTuple):
    documented: str  #: base URL of the manual's server: TLS, a path, WebSockets
    bare: str  #: base URL of a server with little more than `proxy_pass`: HTTP/1.0, bodies of 1 MB, masters in turn
    ca: Path  #: the CA of the first one's certificate
    access_log: Path


@contextlib.contextmanager
def running_nginx(masters: Sequence[str], directory: Path) -> Iterator[Nginx]:
    """Runs nginx in front of three masters."""
    if shutil.which("nginx") is None:
        pytest.skip("no nginx on PATH")
    tls_port, port = free_port(), free_port()
    nginx = Nginx(
        documented=f"https://localhost:{tls_port}/depalma",
        bare=f"http://127.0.0.1:{port}",
        ca=directory / "ca.pem",
        access_log=directory / "access.log",
    )
    ca = trustme.CA()
    ca.cert_pem.write_to_path(nginx.ca)
    ca.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(directory / "proxy.pem")

    scheme = masters[0].partition("://")[0]
    ours = {
        "listen 443": f"listen 127.0.0.1:{tls_port}",
        "/etc/nginx/lab.example.org.pem": "proxy.pem",
        "https://depalma/": f"{scheme}://depalma/",
        **{f"10.0.0.{number}:7070": masters[number - 1].partition("://")[2] for number in (1, 2, 3)},
    }
    example = MANUAL.read_text().partition("```nginx\n")[2].partition("```")[0]
    for written, replacement in ours.items():
        assert written in example
        example = example.replace(written, replacement)
    text = _CONFIGURATION.format(of_the_manual=example, port=port, scheme=scheme, documented=nginx.documented)
    (directory / "nginx.conf").write_text(text)

    with subprocess.Popen(["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            wait_until(lambda: process.poll() is not None or listens(nginx.bare), what="nginx listens", within_s=60)
            assert process.poll() is None, "nginx has refused its configuration"
            yield nginx
        finally:
            process.kill()
