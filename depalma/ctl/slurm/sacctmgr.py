"""`sacctmgr list`: the accounts that the lab has named. Tools ask for them before they submit with `--account`."""

from __future__ import annotations

import click

from depalma.ctl.slurm import columns
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import OptionTable

OPTIONS = OptionTable("s:associations h:help i:immediate n:noheader p:parsable P:parsable2 Q:quiet usage V:version")
_DEFAULT_FORMATS = {"associations": "Cluster,Account,User", "accounts": "Account", "users": "User,Account"}


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """List the accounts of the cluster's setting `slurm`: `list user|account|association [NAME] [format=FIELD,...]`."""
    action, entity = [*map(str.lower, words), "", ""][:2]
    entity = next((name for name in _DEFAULT_FORMATS if entity and name.startswith(entity)), "")
    if action not in ("list", "show") or not entity:
        raise ValueError("only 'list user', 'list account' and 'list association' are supported")
    conditions = {}
    for word in words[2:]:
        key, _, value = word.rpartition("=")
        if word.lower() not in ("where", "withassoc"):
            key = entity if key.lower() in ("", "name", "names") else key.lower()
            conditions[key.removesuffix("s")] = value
    form = conditions.get("format", _DEFAULT_FORMATS[entity])
    print_accounts(lab, form, options, users=conditions.get("user", ""), accounts=conditions.get("account", ""))
    return 0


def print_accounts(lab: Lab, form: str, options: dict[str, str], *, users: str, accounts: str) -> None:
    """Prints a line for each account and user; everybody may use every account. Other fields are empty."""
    named = [key.removeprefix("account=") for key in lab.settings["translations"] if key.startswith("account=")]
    titles = {name.lower(): name for name in ("Cluster", "Account", "User")}
    fields = [field._replace(name=titles.get(field.name.lower(), field.name)) for field in columns.parse_fields(form)]
    table = []
    for account in named:
        if not accounts or account in accounts.split(","):
            for user in (users or lab.user).split(","):
                values = {"cluster": lab.settings["cluster"], "account": account, "user": user}
                table.append([values.get(field.name.lower(), "") for field in fields])
    for line in columns.accounting_lines(fields, table, options):
        click.echo(line)
