"""The task of `test_feature_pairs.py`, as a command or as a function. It uses some features and says what it saw."""

import json
import os
import socket
import subprocess
import sys
import time
from pathlib import Path
from types import ModuleType


class Probe:
    def __init__(self, features, token_file):
        self.features, self.token_file = features, token_file

    def __call__(self, argument):
        self.argument, self.rank = argument, int(os.environ.get("DEPALMA_GANG_RANK", "0"))
        return {feature: self.use(feature) for feature in self.features}

    def use(self, feature):
        """Names the feature first, so that the output of a task that fails or hangs shows which one is at fault."""
        sys.stderr.write(f"using the feature {feature}\n")
        return getattr(self, feature)()

    def checkpoint(self):
        """The first attempt commits and fails, so the other features are used by an attempt that has resumed."""
        if os.environ["DEPALMA_ATTEMPT"] != "1":
            return Path("ckpt/state").read_text()
        if self.rank > 0:
            time.sleep(600)  # The failure of rank 0 ends this member too.
        with open("ckpt/state", "a") as state:
            state.write("saved")
        self.commit()
        Path("ckpt/state").write_text("half written")
        raise RuntimeError("the first attempt fails on purpose")

    def commit(self):
        import depalma

        depalma.checkpoint()

    def project(self):
        import apple

        return [apple.VERSION, Path("rate").read_text()]

    def data_set(self):
        return Path("images/label").read_text()

    def gpus(self):
        return os.environ["DEPALMA_GPU_UUIDS"]

    def futures(self):
        return len(self.argument)

    def sandbox(self):
        try:
            return Path(self.token_file).read_text() or "hidden"
        except OSError:
            return "hidden"

    def hosts(self):
        """The two members meet where PyTorch would."""
        address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
        if self.rank == 0:
            return self.receive(address)
        while True:
            with socket.socket() as connection:
                if connection.connect_ex(address) == 0:
                    connection.sendall(b"member\n")
                    return connection.makefile().readline()
            time.sleep(0.02)

    def ports(self):
        return self.receive(("127.0.0.1", int(os.environ["DEPALMA_PORT_WEB"])))

    def receive(self, address):
        """Echoes and returns the first line that anybody sends, once the sender has hung up."""
        with socket.create_server(address) as server:
            while True:
                with server.accept()[0] as connection:
                    if line := connection.makefile().readline():
                        connection.sendall(line.encode())
                        connection.recv(1)
                        return line


class KeptProbe(Probe):
    def setup(self):
        sys.modules["loaded_model"] = ModuleType(os.urandom(8).hex())

    def kept_workers(self):
        return sys.modules["loaded_model"].__name__


class CommandProbe(Probe):
    def commit(self):
        subprocess.run(["depalmactl", "checkpoint"], stdout=subprocess.DEVNULL, check=True)

    def futures(self):
        """A command takes the output files of another job where a function takes a future."""
        return os.path.getsize("made")


if __name__ == "__main__":
    json.dump(CommandProbe(sys.argv[2:], sys.argv[1])(None), sys.stdout)
