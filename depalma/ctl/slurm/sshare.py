"""`sshare`: lists the same accounts as `sacctmgr`. Tools try it when that gives them none."""

from __future__ import annotations

from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import OptionTable
from depalma.ctl.slurm.sacctmgr import print_accounts

OPTIONS = OptionTable(
    "A:accounts+ a:all M:clusters= o:format+ help n:noheader p:parsable P:parsable2 usage U:Users u:users+ V:version"
)


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """List the accounts of the cluster's setting `slurm`. For the shares of users, see `depalmactl usage --users`."""
    if words:
        raise ValueError(f"Unrecognized option: {words[0]}")
    form = options.get("format", "Account%-20,User")
    print_accounts(lab, form, options, users=options.get("users", ""), accounts=options.get("accounts", ""))
    return 0
