"""A small lab at work on a real cluster, so that every view has something to show."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

from depalma import LocalCluster, items
from tests.browser.driver import call
from tests.support.directories import write_files

#: With the jobs that `Lab.fill` submits.
VIEWS = (
    "/", "/jobs", "/jobs/1", "/jobs/2", "/jobs/3/why?memory=100M", "/tasks/1.0", "/tasks/2.0?find=saved", "/queue",
    "/schedules", "/code", "/code/2", "/hosts", "/hosts/h1", "/workstation?host=h1", "/masters", "/time", "/users",
    "/audit", "/webhooks", "/jobs/5", "/data", "/gpus",
)  # fmt: skip

_RENDER = """\
case $1 in
  *07.exr) echo "texture not found: marble_4k.png" >&2; exit 1;;
  *011.exr) echo "scene file is truncated" >&2; exit 2;;
esac
sleep "$2"; echo "rendered $1" | tee "$1"
"""
_TRAIN = r"""
for epoch in $(seq 24); do
  printf '\033[1mepoch %2d\033[0m  loss \033[36m0.%03d\033[0m\n' "$epoch" $((900 / epoch))
  [ $((epoch % 8)) != 0 ] || printf '\033[32msaved\033[0m checkpoint-%d.pt\n' "$epoch"
  echo "step=$epoch progress=${epoch}e-2 loss=$((900 / epoch))e-3" >&3; sleep "$1"
  [ "$epoch" != 20 ] || echo "UserWarning: the learning rate is very small" >&2
done
exec sleep 3600
"""
_SWEEP = r"""
echo step,loss > loss.csv
for step in $(seq 20); do
  loss=$((9000 / (10 + step * $1)))
  printf '%d,0.%03d\n' "$step" "$loss" >> loss.csv
  printf 'step=%d00 progress=%de-2 loss=0.%03d accuracy=0.%03d\n' "$step" $((step * 5)) "$loss" $((990 - loss)) >&3
  points="$points $((step * 20)),$((200 - loss / 5))"
  sleep "$2"
done
echo "<svg xmlns='http://www.w3.org/2000/svg' width='420' height='210' fill='none' stroke='teal'>
  <polyline points='$points'/></svg>" > loss.svg
"""


class Lab:
    """Ann, who has the workstation h1, and Bob are users; Vera is a viewer and Ada an administrator."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.tokens = {"shared": Path(cluster.token_file).read_text().strip()}

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Asks the leader, with the shared token."""
        return call(self.url(self.cluster.leader(60)), self.tokens["shared"], method, path, body)

    def url(self, master: str) -> str:
        return self.cluster.masters[int(master[1:]) - 1]

    def submit(self, name: str, *argv: str, **fields: Any) -> int:
        spec = {"kind": "command", "name": name, "user": "ann", "argv": argv or ["true"], **fields}
        return self.call("POST", "/v1/jobs", spec)["id"]

    def fill(self, frames: int, frame_s: float = 0.0) -> None:
        """Job 1 renders frames, of which some fail; job 2 runs on h1; job 3 fits no host; 4 to 7 are a graph."""
        for name, role in {"ann": "user", "bob": "user", "vera": "viewer", "ada": "admin"}.items():
            self.tokens[name] = self.call("POST", "/v1/users", {"name": name, "role": role})["token"]
        self.call("PATCH", "/v1/hosts/h1", {"person": "ann", "groups": ["office"], "labels": {"disk": "ssd"}})
        self.call("PUT", "/v1/limits/user/bob", {"limit": 12})
        payroll = {"kind": "command", "argv": ["./payroll", "--all"], "user": "bob"}
        self.call("POST", "/v1/schedules", {"name": "leap-day", "cron": "0 3 29 2 *", "job": payroll})
        # A master refuses the delivery, so the webhook is shown as failing.
        self.call("POST", "/v1/webhooks", {"name": "chat", "url": self.url("m1") + "/chat"})
        module = self.cluster.directory / "shading.py"
        with self.cluster.client() as client:
            for samples in (64, 256):
                module.write_text(f"SAMPLES = {samples}\n\n\ndef noise():\n    return SAMPLES**-0.5\n")
                client.add_code(module)
            for name in ("textures", "drafts"):
                client.add_data(name, write_files(self.cluster.directory / name, {"wood.png": bytes(9000)}))
        names = _payload(items.pack([b"frame-%04d.exr" % frame for frame in range(frames)]))
        render = {"count": frames, "arguments": names, "outputs": ["*.exr"], "stdin": _payload(_RENDER.encode())}
        self.submit("render-atrium", "sh", "-s", "{}", str(frame_s), tags=["film"], **render)
        train = {"stdin": _payload(_TRAIN.encode()), "timeout_s": 2 * 86400, "memory_bytes": 64 << 20}
        self.submit("train-denoiser", "sh", "-s", str(frame_s), user="bob", on_host="h1", priority=1, **train)
        self.submit("assemble-genome", user="bob", memory_bytes=4 << 40, count=4)
        self.submit("prepare-data", priority=1)
        rates = _payload(items.pack([b"3", b"10", b"1", b"5"]))
        sweep = {"count": 4, "arguments": rates, "stdin": _payload(_SWEEP.encode()), "outputs": ["*"]}
        self.submit("sweep-learning-rate", "sh", "-s", "{}", str(frame_s), after=[{"job": 4}], priority=1, **sweep)
        self.submit("evaluate", "sleep", "600", after=[{"job": 5}], timeout_s=1, priority=1)
        self.submit("publish", after=[{"job": 4}, {"job": 6, "when": "any"}], hold=True)


def _payload(content: bytes) -> dict[str, str]:
    return {"inline": base64.b64encode(content).decode()}
