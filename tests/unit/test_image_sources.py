"""Names, logins, and what public registries do but Docker's own cannot be made to: tokens, redirects, bad answers."""

from __future__ import annotations

import io
import json
import os
import random
import ssl
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import cycle, permutations
from pathlib import Path
from types import SimpleNamespace

import pytest
import trustme

from depalma.client.project.request import request_of
from depalma.common.images.archives import open_archive
from depalma.common.images.errors import ImageError
from depalma.common.images.logins import Login, find_login
from depalma.common.images.manifests import digest_of
from depalma.common.images.references import parse_reference
from depalma.common.images.registry import DocumentCache, Registry
from depalma.model.software.images import MAX_LAYER_BYTES, Layer
from tests.support.images import member, tar_of


@pytest.fixture(autouse=True)
def _own_logins(tmp_path, monkeypatch):
    for name in ("HOME", "XDG_CONFIG_HOME", "DOCKER_CONFIG", "PATH"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setenv("REGISTRY_AUTH_FILE", str(tmp_path / "auth.json"))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("debian", "docker.io library/debian latest"),
        ("docker://index.docker.io/pytorch/pytorch:2.9.1-cuda12.8", "docker.io pytorch/pytorch 2.9.1-cuda12.8"),
        ("nvcr.io#nvidia/pytorch:25.01-py3", "nvcr.io nvidia/pytorch 25.01-py3"),
        (f"[::1]:5000/a__b:1@{digest_of(b'')}", f"[::1]:5000 a__b {digest_of(b'')}"),
    ],
)
def test_names_mean_what_they_mean_to_docker(text, expected):
    assert " ".join(parse_reference(text)[:3]) == expected


def test_no_name_changes_the_shape_of_a_request_or_shows_a_password():
    rng = random.Random(1)
    for _ in range(3000):
        with suppress(ImageError):
            path = "/".join(parse_reference("".join(rng.choices("aaab1//..:@#? \n-é", k=rng.randrange(9))))[:3])
            assert not any(part in path for part in ("/../", "//", *"@#? \né"))
    with pytest.raises(ImageError, match=r"^'lab\.example/a'"):
        parse_reference("ann:secret@lab.example/a")


def test_logins_come_from_podman_docker_and_helpers(tmp_path):
    podman = {"a.example": {"auth": "YTox"}, "a.example/lab": {"auth": "YToy"}}
    docker = {"auths": {"https://index.docker.io/v1/": {"auth": "YToz"}}, "credHelpers": {"b.example": "own"}}
    (tmp_path / "auth.json").write_text(json.dumps({"auths": podman}))
    (tmp_path / "config.json").write_text(json.dumps(docker))
    (tmp_path / "docker-credential-own").write_text("""#!/bin/sh\necho '{"Username": "a", "Secret": "4"}'""")
    (tmp_path / "docker-credential-own").chmod(0o755)
    names = "a.example/labour", "a.example/lab/x", "debian", "b.example/x", "a.example.org/x"
    assert [find_login(parse_reference(name)) for name in names] == [*(Login("a", each) for each in "1234"), None]


def test_a_login_of_podman_is_named_since_docker_login_does_not_renew_it(tmp_path):
    notes = []
    for name in ("config.json", "auth.json"):
        (tmp_path / name).write_text(json.dumps({"auths": {"a.example": {"auth": "YTox"}}}))
        find_login(parse_reference("a.example/x"), notes.append)
    assert notes == [f"the login is that of {tmp_path}/auth.json, which comes before Docker's"]


def test_an_empty_helper_exempts_a_registry_from_the_store(tmp_path):
    docker = {"auths": {"a.example": {"auth": "YTox"}}, "credHelpers": {"a.example": ""}, "credsStore": "own"}
    (tmp_path / "config.json").write_text(json.dumps(docker))
    (tmp_path / "docker-credential-own").write_text("""#!/bin/sh\necho '{"Username": "a", "Secret": "stale"}'""")
    (tmp_path / "docker-credential-own").chmod(0o755)
    assert find_login(parse_reference("a.example/x")) == Login("a", "1")


def test_a_login_file_may_have_nulls_and_a_byte_order_mark(tmp_path):
    entry = {"auth": None, "identitytoken": None, "username": "ann", "password": "secret"}
    (tmp_path / "config.json").write_text(json.dumps({"auths": {"a.example": entry}}), encoding="utf-8-sig")
    assert find_login(parse_reference("a.example/x")) == Login("ann", "secret")


HUB_KEY = "https://index.docker.io/v1/"


@pytest.mark.parametrize(
    ("name", "keys", "chosen"),
    [
        ("debian", [HUB_KEY, f"{HUB_KEY}access-token", f"{HUB_KEY}refresh-token", "index.docker.io"], HUB_KEY),
        ("debian", [f"{HUB_KEY}access-token", f"{HUB_KEY}refresh-token"], None),
        ("a.example/x", ["a.example", "https://a.example/v1/"], "a.example"),
        ("a.example/x", ["https://a.example/v2/", "b.example"], "https://a.example/v2/"),
        ("a.example:5000/x", ["a.example:5000/", "a.example"], "a.example:5000/"),
    ],
)
def test_the_order_of_the_entries_does_not_choose_the_login(tmp_path, name, keys, chosen):
    for order in permutations(keys):
        entries = {key: {"username": "ann", "password": key} for key in order}
        (tmp_path / "config.json").write_text(json.dumps({"auths": entries, "credsStore": None, "credHelpers": None}))
        assert find_login(parse_reference(name)) == (chosen and Login("ann", chosen))


class Hub(BaseHTTPRequestHandler):
    """Wants a token, and sends downloads on to a storage server that refuses tokens."""

    def do_GET(self):
        given, name = self.headers["Authorization"], self.path.rpartition("/")[2]
        if self.path == "/token?service=hub&scope=repository%3Alab%3Apull":
            self.answer(200 if given == "Basic YTox" else 401, b'{"token": "t"}')
        elif self.path.startswith("/storage/"):
            self.answer(400 if given else 200, self.server.files[name])
        elif given != "Bearer t":
            self.answer(401, b"", ("WWW-Authenticate", self.server.challenge.format(f"{self.server.url}/token")))
        else:
            self.answer(307, b"", ("Location", f"/storage/{name}"))

    do_HEAD = do_GET

    def do_POST(self):
        form = self.rfile.read(int(self.headers["Content-Length"]))
        is_form = self.headers["Content-Type"] == "application/x-www-form-urlencoded"
        self.answer(200 if is_form and b"&refresh_token=r&" in form else 400, b'{"token": null, "access_token": "t"}')

    def answer(self, status, body, header=("Server", "hub")):
        self.send_response_only(status)
        self.send_header(*header)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        with suppress(OSError):
            self.wfile.write(body)


@pytest.fixture
def hub(tmp_path):
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    with HTTPServer(("127.0.0.1", 0), Hub) as server:
        address = f"127.0.0.1:{server.server_port}"
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.url, server.files = f"https://{address}", {}
        server.challenge = 'Bearer realm="{}",service="hub"'
        (tmp_path / ".docker/certs.d" / address).mkdir(parents=True)
        authority.cert_pem.write_to_path(tmp_path / ".docker/certs.d" / address / "ca.crt")
        (tmp_path / "auth.json").write_text(json.dumps({"auths": {address: {"auth": "YTox"}}}))
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def add(hub, document):
    data = json.dumps(document).encode()
    hub.files[digest_of(data)] = hub.files["latest"] = data
    return {"digest": digest_of(data), "size": len(data)}


def add_image(hub, architecture, **of_layer):
    platform = {"os": "linux", "architecture": architecture}
    manifest = {"config": add(hub, platform), "layers": [add(hub, architecture) | of_layer]}
    return add(hub, manifest) | {"platform": platform}


@pytest.mark.parametrize(
    "challenge",
    [
        "Bearer realm={}, service=hub",
        'bearer Realm="{}", Service = "hub"',
        'Basic realm="lab, bearer realm=x", Bearer realm="{}",service="hub"',
        'Bearer realm="{}",service="hub",scope="repository:lab:pull,push", Basic realm="lab"',
    ],
)
def test_a_challenge_may_have_any_spelling_of_the_standard(hub, challenge):
    hub.challenge, digest = challenge, add_image(hub, "amd64")["digest"]
    assert Registry(f"{hub.url}/lab", may_log_in=True).pin() == digest


def test_an_expired_identity_token_calls_for_a_new_login(hub, tmp_path):
    logins = {hub.url.removeprefix("https://"): {"identitytoken": "expired"}}
    (tmp_path / "auth.json").write_text(json.dumps({"auths": logins}))
    with pytest.raises(ImageError, match=r"refuses your login.*docker login"):
        Registry(f"{hub.url}/lab", may_log_in=True).pin()


def test_a_registry_on_loopback_that_refuses_plain_http_gets_a_hint():
    class WantsTls(Hub):
        def do_HEAD(self):
            self.answer(400, b"")

    with HTTPServer(("127.0.0.1", 0), WantsTls) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        with pytest.raises(ImageError, match="begin the image's name with https://"):
            Registry(f"127.0.0.1:{server.server_port}/lab").pin()


def test_a_tag_is_pinned_for_each_platform_of_the_cluster(hub):
    digest = add(hub, {"manifests": [add_image(hub, each) for each in ("amd64", "arm64", "s390x")]})["digest"]
    registry = Registry(f"{hub.url}/lab", may_log_in=True)
    image = registry.describe(registry.pin(), ["x86_64", "aarch64", "ppc64le"])
    assert (image.digest, [each.machine for each in image.platforms]) == (digest, ["aarch64", "x86_64"])
    registry.copy_layer(image.for_machine("aarch64").layers[0], copy := io.BytesIO(), lambda _: None)
    assert copy.getvalue() == b'"arm64"'
    with pytest.raises(ImageError, match="made for x86_64, aarch64, s390x, but the hosts have ppc64le"):
        registry.describe(digest, ["ppc64le"])
    with pytest.raises(ImageError, match="needs a login"):
        Registry(f"{hub.url}/lab").pin()


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        (None, "is not on PATH"),
        ("echo hunter2; echo hunter2 >&2; exit 3", "exits with 3 .*docker-credential-lab get` shows why"),
        ("echo hunter2", "gives an answer that is no login"),
        ("echo credentials not found in native keychain; exit 1", None),
    ],
)
def test_a_denial_names_the_credential_helper_that_has_failed(hub, tmp_path, script, cause):
    add_image(hub, "amd64")
    (tmp_path / "auth.json").rename(tmp_path / "config.json")
    (tmp_path / "auth.json").write_text(json.dumps({"credsStore": "lab"}))
    if script:
        (tmp_path / "docker-credential-lab").write_text(f"#!/bin/sh\n{script}")
        (tmp_path / "docker-credential-lab").chmod(0o755)
    assert Registry(f"{hub.url}/lab", may_log_in=True).pin()  # The failure matters only if access is denied.

    (tmp_path / "config.json").unlink()
    with pytest.raises(ImageError, match=f"docker-credential-lab {cause}" if cause else "needs a login; try") as denial:
        Registry(f"{hub.url}/lab", may_log_in=True).pin()
    assert "hunter2" not in str(denial.value)


def test_an_unknown_authority_is_reported_with_the_ways_to_trust_it(hub, tmp_path):
    address = hub.url.removeprefix("https://")
    (tmp_path / ".docker/certs.d" / address / "ca.crt").unlink()
    with pytest.raises(ImageError, match=f"certificate verify failed.*~/.docker/certs.d/{address}/.*SSL_CERT_FILE"):
        Registry(f"{hub.url}/lab").pin()


def test_the_variant_that_every_processor_runs_is_preferred(hub):
    newer, plain = add_image(hub, "amd64", size=4), add_image(hub, "amd64", size=1)
    newer["platform"]["variant"] = "v4"
    digest = add(hub, {"manifests": [newer, plain]})["digest"]
    image = Registry(f"{hub.url}/lab", may_log_in=True).describe(digest, ["x86_64"])
    assert image.for_machine("x86_64").layers[0].size_bytes == 1


def test_an_identity_token_is_exchanged(hub, tmp_path):
    (tmp_path / "auth.json").write_text(json.dumps({"auths": {hub.url: {"identitytoken": "r"}}}))
    digest = add_image(hub, "amd64")["digest"]
    assert Registry(f"{hub.url}/lab", may_log_in=True).pin() == digest


def test_cached_documents_are_verified_bounded_and_of_one_repository(tmp_path, monkeypatch):
    monkeypatch.setattr("depalma.common.images.registry._MAX_BYTES", 2)
    cache, debian = DocumentCache(tmp_path / "cache"), parse_reference("debian")
    for document in (b"1", b"2"):
        cache.put(debian, document)
    for path in (tmp_path / "cache").iterdir():
        os.utime(path, (0, 0))
    assert [cache.get(each, digest_of(b"1")) for each in (debian, parse_reference("ubuntu"))] == [b"1", None]
    cache.put(debian, b"3")
    assert [cache.get(debian, digest_of(each)) for each in (b"1", b"2", b"3")] == [b"1", None, b"3"]
    for path in (tmp_path / "cache").iterdir():
        path.write_bytes(b"")
    assert cache.get(debian, digest_of(b"1")) is None


def test_what_is_too_large_or_altered_is_refused(hub):
    registry = Registry(f"{hub.url}/lab", may_log_in=True)
    digest = add_image(hub, "amd64", size=MAX_LAYER_BYTES + 1)["digest"]
    with pytest.raises(ImageError, match="the limit is 64"):
        registry.describe(digest, [])
    hub.files[digest] = b"{}"
    with pytest.raises(ImageError, match="does not match its digest"):
        registry.describe(digest, [])
    for size_bytes, words in ((1, "larger than the 1 bytes"), (2, "does not match its digest")):
        with pytest.raises(ImageError, match=words):
            registry.copy_layer(Layer(digest, size_bytes), io.BytesIO(), lambda _: None)


def test_tokens_that_expire_do_not_keep_a_user_waiting_for_a_registry_that_is_down(hub, monkeypatch):
    pauses, statuses = [], cycle([401, 503, 503])
    monkeypatch.setattr("depalma.common.files.http_downloads.sleep", pauses.append)

    def answer(handler):
        challenge = "WWW-Authenticate", f'Bearer realm="{hub.url}/token"'
        if handler.path.startswith("/token"):
            handler.answer(200, b'{"token": "%d"}' % len(pauses))
        else:
            handler.answer(next(statuses), b"", challenge)

    monkeypatch.setattr(Hub, "do_GET", answer)
    monkeypatch.setattr(Hub, "do_HEAD", answer)
    with pytest.raises(ImageError, match="503"):
        Registry(f"{hub.url}/lab").pin()
    assert len(pauses) == 4


def test_a_web_page_in_place_of_a_manifest_is_named(hub):
    page = b"\n<!DOCTYPE html><title>Please sign in</title>"
    hub.files[digest_of(page)] = hub.files["latest"] = page
    registry = Registry(f"{hub.url}/lab", may_log_in=True)
    with pytest.raises(ImageError, match="a web page has come"):
        registry.describe(registry.pin(), [])


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"text", "neither a complete archive"),
        (tar_of(member("bin/sh")), "neither a complete archive"),
        (tar_of(member("manifest.json", b"[]")), "holds 0 images"),
        (tar_of(member("manifest.json", b'[{"Config": "c", "Layers": []}]')), "lacks 'c'"),
        (tar_of(member("index.json", b"[")), "not valid"),
    ],
    ids=range(5),
)
def test_a_file_that_is_no_image_is_explained(tmp_path, data, words):
    (tmp_path / "image.tar").write_bytes(data)
    with pytest.raises(ImageError, match=words), open_archive(tmp_path / "image.tar") as archive:
        archive.describe(archive.pin(), [])


@pytest.mark.parametrize("architectures", [["amd64"], ["amd64", "arm64"]], ids="+".join)
@pytest.mark.parametrize(
    "mark",
    [
        {"annotations": {"io.containerd.manifest.subject": digest_of(b"")}},
        {"annotations": {"vnd.docker.reference.type": "attestation-manifest"}},
        {"platform": {"os": "unknown", "architecture": "unknown"}},
    ],
)
def test_signatures_and_attestations_in_an_archive_are_not_images(tmp_path, architectures, mark):
    saved = SimpleNamespace(files={})
    entries = [add(saved, "a signature") | mark, *(add_image(saved, each) for each in architectures)]
    blobs = [member(f"blobs/{digest.replace(':', '/')}", data) for digest, data in saved.files.items()]
    index = member("index.json", json.dumps({"manifests": entries}).encode())
    (tmp_path / "image.tar").write_bytes(tar_of(index, *blobs))
    with open_archive(tmp_path / "image.tar") as archive:
        assert len(archive.describe(archive.pin(), []).platforms) == len(architectures)


def test_a_file_of_apptainer_is_not_looked_for_in_a_registry(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("tool.sif").write_bytes(b"#!/usr/bin/env run-singularity\n")
    with pytest.raises(ImageError, match="Apptainer"), open_archive(Path(request_of(image="tool.sif").image)):
        pass
