#!/usr/bin/env bash
# `mpirun` and `mpiexec` in a job whose nodes work in directories with different paths. The real ones would send their
# own path to all nodes. But srun starts their daemons in the right directory, so ranks only have to stay there.
# It is started by bash because sh would drop exported functions, but without-bash/ needs it to be POSIX.
_d_options=$- # With an exported SHELLOPTS these are the script's options, and the ranks get them back.
set +eu
[ -z "${_d_bash_env-}" ] || export BASH_ENV="$_d_bash_env" # see with-bash-env/
unset _d_bash_env
_d_here=/proc/self/cwd _d_stays=yes
case " $* " in
    *" -wd"[\ =]* | *" -wdir"[\ =]* | *" --wdir"[\ =]* | *" -configfile"[\ =]*) _d_stays='' ;;
    " --app "* | " --version "* | " --help "*) _d_stays='' ;;
esac
if [ -n "$_d_stays" ]; then
    for _d_word; do
        shift
        case $_d_word in
            "$PWD"/*) set -- "$@" "$_d_here${_d_word#"$PWD"}" ;;
            :) set -- "$@" : -wdir "$_d_here" ;; # the next program of the same world
            *) set -- "$@" "$_d_word" ;;
        esac
    done
    set -- -wdir "$_d_here" "$@"
fi
_d_rest=$PATH:
case $_d_options in *e*) set -e ;; esac
case $_d_options in *u*) set -u ;; esac
while [ -n "$_d_rest" ]; do
    _d_directory=${_d_rest%%:*} _d_rest=${_d_rest#*:}
    _d_real=${_d_directory:-.}/${0##*/}
    case $_d_real in */.depalma/steps/*) continue ;; esac
    if [ -f "$_d_real" ] && [ -x "$_d_real" ]; then exec "$_d_real" "$@"; fi
done
echo "${0##*/}: command not found" >&2
exit 127
