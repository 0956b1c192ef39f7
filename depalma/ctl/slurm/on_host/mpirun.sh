#!/usr/bin/env bash
# `mpirun` and `mpiexec` in a job whose nodes work in directories with different paths. The real ones would send their
# own path to all nodes. But srun starts their daemons in the right directory, so ranks only have to stay there.
set +eu
_d_here=/proc/self/cwd
_d_stay=(-wdir "$_d_here")
[[ ! " $* " =~ \ (-wd|--?wdir|-configfile)[\ =] && $1 != --@(app|version|help) ]] || _d_stay=()
_d_words=("${_d_stay[@]}")
for _d_word; do
    [[ ! $_d_stay || $_d_word != "$PWD"/* ]] || _d_word=$_d_here${_d_word#"$PWD"}
    _d_words+=("$_d_word")
    [[ $_d_word != : ]] || _d_words+=("${_d_stay[@]}") # the next program of the same world
done
if ! _d_real=$(type -aP "${0##*/}" | grep -m 1 -v '/\.depalma/steps/'); then
    echo "${0##*/}: command not found" >&2
    exit 127
fi
exec "$_d_real" "${_d_words[@]}"
