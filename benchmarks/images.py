"""Starts in a container image, beside Charliecloud, skopeo and umoci: `python benchmarks/images.py [--gigabytes 5]`.

It needs the programs that the tests of images need, and `ch-run`. With --gigabytes it measures only memory.
The targets: a cold start takes 1.3 times as long as the peers, a warm one adds 0.2 s, and no process needs 300 MB.
Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import psutil
from rows import print_row

sys.path.insert(0, str(Path(__file__).parents[1]))

from depalma import LocalCluster
from tests.support.images import Layout, RunningRegistry, run, running_registry

CTL = sys.executable, "-m", "depalma.ctl"
WARM_RUNS, COLD_RUNS = 15, 3


def cluster_of(hosts: int) -> LocalCluster:
    """Starts a cluster, and makes it the one of `depalmactl`."""
    cluster = LocalCluster(masters=1, agents=hosts, slots=4, settings={"lease_s": 60}, start_s=120)
    os.environ.update(DEPALMA_MASTERS=",".join(cluster.masters), DEPALMA_TOKEN_FILE=cluster.token_file)
    return cluster


def seconds(*words: object) -> float:
    began_s = time.perf_counter()
    run(*words)
    return time.perf_counter() - began_s


def cold_starts(top: Path, image: str) -> None:
    ours, theirs = [], []
    for number in range(COLD_RUNS):
        with cluster_of(1):
            run(*CTL, "run", "--", "true")
            ours.append(seconds(*CTL, "run", "--image", image, "--", "true"))
        copy = f"{top}/copy{number}:image"
        copy_s = seconds("skopeo", "copy", "--src-tls-verify=false", f"docker://{image}", f"oci:{copy}")
        theirs.append(copy_s + seconds("umoci", "unpack", "--rootless", "--image", copy, top / f"bundle{number}"))
    peers = {"`skopeo copy` and `umoci unpack`": statistics.median(theirs)}
    print_row("a cold start in a Debian image, from a registry on loopback", "s", statistics.median(ours), peers)


def warm_starts(root: Path, image: str) -> None:
    """The peers are started by a plain `run`, on the directory that umoci has unpacked."""
    ways: dict[str, list[object]] = {"without an image": ["--"], "--image": ["--image", image, "--"]}
    peers = {"Charliecloud": ["ch-run", root, "--"], "Apptainer": ["apptainer", "exec", "--userns", root]}
    for name, peer in peers.items():
        if shutil.which(str(peer[0])):
            ways[name] = ["--env", "USER=root", "--", *peer]
    times = defaultdict(list)
    with cluster_of(1):
        for _ in range(WARM_RUNS):
            for name, words in ways.items():
                times[name].append(seconds(*CTL, "run", *words, "/bin/true"))
    medians = {name: statistics.median(each) for name, each in times.items()}
    ours_s = medians.pop("--image")
    print_row("a warm start in that image, by `depalmactl run`", "s", ours_s, medians)


def spreading(registry: RunningRegistry, image: str) -> None:
    before = registry.downloads()
    with cluster_of(8):
        took_s = seconds(*CTL, "submit", "--wait", "--array", "0-31", "--gang=32", "--image", image, "--", "true")
    counts = [(registry.downloads() - before)[layer] for layer in registry.inspect(image)["Layers"]]
    work = "32 tasks of a new image on 8 hosts: downloads of each layer"
    print_row(work, "times", max(counts), note=f"all had ended after {took_s:.1f} s")


def add_large_image(layout: Layout, top: Path, gigabytes: float) -> None:
    """Adds one layer with a large file that cannot be compressed, and as many small files as PyTorch's images have."""
    files = top / "files"
    for number in range(100_000):
        (files / str(number // 20)).mkdir(parents=True, exist_ok=True)
        (files / str(number // 20) / f"module_{number}.py").write_text(str(number))
    with (files / "weights").open("wb") as file:
        file.writelines(os.urandom(10**6) for _ in range(int(gigabytes * 1000)))
    run("tar", "-cf", top / "large.tar", "--remove-files", "-C", top, "files")
    layout.add("large", top / "large.tar", base="debian")


def memory(label: str, image: object) -> None:
    peaks: dict[str, int] = defaultdict(int)
    command = [*CTL, "submit", "--wait", "--hosts", "2", "--image", str(image), "--", "true"]
    with cluster_of(2), subprocess.Popen(command, stdout=subprocess.DEVNULL) as client:
        while client.poll() is None:
            for process in psutil.Process().children(recursive=True):
                with suppress(psutil.Error, OSError, IndexError):
                    name = [word for word in process.cmdline()[1:4] if "depalma" in word].pop().rpartition("/")[2]
                    peak_kib = int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0])
                    peaks[name] = max(peaks[name], peak_kib * 1024 // 10**6)
            time.sleep(0.2)
    assert client.returncode == 0
    largest = max(peaks, key=lambda name: peaks[name])
    print_row(f"{label}: peak memory of the largest process", "MB", peaks[largest], note=f"that is `{largest}`")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gigabytes", type=float, help="the size of the image; the disk needs seven times as much")
    gigabytes = parser.parse_args().gigabytes
    with tempfile.TemporaryDirectory() as name:
        top = Path(name)
        os.environ.update(XDG_CACHE_HOME=name, XDG_CONFIG_HOME=name)
        layout = Layout(top / "layout")
        layout.add_debian("debian")
        with running_registry(top / "registry") as registry:
            if gigabytes:
                add_large_image(layout, top, gigabytes)
                memory(f"an image of {gigabytes:g} GB from a registry", registry.push(layout, "large"))
                shutil.rmtree(registry.directory / "docker")
                run("umoci", "remove", "--image", f"{layout.path}:debian")
                memory(f"an image of {gigabytes:g} GB through the client", layout.path)
            else:
                image = registry.push(layout, "debian")
                cold_starts(top, image)
                warm_starts(top / "bundle0/rootfs", image)
                spreading(registry, image)


if __name__ == "__main__":
    main()
