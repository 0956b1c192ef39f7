"""Carries variables past Depalma's own shells. [pure]

Dash, the /bin/sh of Debian and Ubuntu, drops every variable whose name is no identifier, such as `solver.mode`, or
`BASH_FUNC_module%%` for an exported function. Some releases of BusyBox do so too. But /proc still has what the shell
was started with.
"""

from __future__ import annotations

#: Is set for tasks whose limit of processes is at most `MOST_OF_FEW`. Depalma's own shells then start no further
#: process, such as the one that reads /proc, since that alone might break the limit.
FEW_PROCESSES, MOST_OF_FEW = "DEPALMA_FEW_PROCESSES", 4
#: A shell function that is like `exec PROGRAM ARGUMENT...`, and also passes on the dropped variables.
EXEC = "_d_exec"
#: Defines `EXEC`. Bash and zsh drop nothing. `env` would take a program with `=` in its path for a variable.
DEFINE_EXEC = r"""_d_exec() {
    [ -z "${BASH_VERSION-}${ZSH_VERSION-}${DEPALMA_FEW_PROCESSES-}" ] || exec "$@"
    _d_all='' _d_env='' _d_separators=$IFS _d_tools=/usr/bin:/bin:${PATH-}
    { _d_all=$(PATH=$_d_tools; exec tr '\000\037' '\037\036'); } 2>/dev/null </proc/self/environ || :
    IFS='SEPARATOR'
    set -f
    for _d_entry in $_d_all; do
        case ${_d_entry%%=*} in "$_d_entry") continue ;; [0-9]* | *[!A-Za-z0-9_]*) ;; *) continue ;; esac
        if [ -z "$_d_env" ]; then
            _d_env=$(PATH=$_d_tools; command -v env) || break
            case $1 in *=*) set -- "$(PATH=$_d_tools; command -v nice)" -n 0 "$@" ;; esac
        fi
        set -- "$_d_entry" "$@"
    done
    IFS=$_d_separators
    [ -z "$_d_env" ] || set -- "$_d_env" -- "$@"
    exec "$@"
}""".replace("SEPARATOR", "\x1f")


def is_dropped_by_dash(name: str) -> bool:
    """Returns whether the name of a variable is no identifier of the shell."""
    return not (name.isascii() and name.isidentifier())
