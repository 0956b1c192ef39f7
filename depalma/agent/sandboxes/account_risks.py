"""Finds what the agent's account has beyond what an agent needs: whoever gets out of a sandbox has it too."""

from __future__ import annotations

import glob
import os
from pathlib import Path

from depalma.agent.monitor.process_tree import read
from depalma.agent.sandboxes.layout import contexts_directory
from depalma.config import ClusterConfig, secrets_folder
from depalma.security.certificates import CA_KEY_FILE, HOSTS_KEY_FILE, member_file


def keys_in_reach(config: ClusterConfig, file: Path) -> list[str]:
    """Returns the names of the keys and tokens that this account can read in the usual places (blocks)."""
    names = ["token", "raft.secret", CA_KEY_FILE, HOSTS_KEY_FILE, *(member_file(m.id) for m in config.masters)]
    home = glob.escape(os.path.expanduser("~"))
    directories = [secrets_folder(file, config), *glob.glob(f"{home}/.local/state/depalma/clusters/*/master-*/secrets")]
    found = [name for name in names if any(os.access(f"{directory}/{name}", os.R_OK) for directory in directories)]
    found += [name for name in ("DEPALMA_TOKEN", "DEPALMA_TOKEN_FILE") if os.environ.get(name)]
    if b"token" in read(f"{contexts_directory()}/config.yaml"):
        found.append("depalmactl-context")
    if any(not path.endswith(".pub") for path in glob.glob(f"{home}/.ssh/id_*")):
        found.append("ssh-key")
    return found
