# Sourced by bin/quickstart, bin/test and .ci/run: finds a Python and keeps the checkout's virtual environment.
# Sets `root` (the checkout). Needs bash, python3 >= 3.14 and a package index; writes only below the checkout.
# shellcheck shell=bash

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)

# The tests start thousands of processes, each of which would compile all that it imports anew.
unset PYTHONDONTWRITEBYTECODE

say() { printf '%s\n' "$*" >&2; }
die() { say "error: $*"; exit 1; }

# Prints the first interpreter that runs and is new enough. A name on PATH may be a shim that does not run, so each is tried.
find_python() {
  local name
  for name in "python$(cat "$root/.python-version")" python3 python3.15; do
    if "$name" -c 'import sys; sys.exit(sys.version_info < (3, 14))' >/dev/null 2>&1 </dev/null; then
      command -v "$name"
      return
    fi
  done
  die "Python 3.14 or newer is needed; tried python3, python3.14 and python3.15 (python3 is: $(python3 -V 2>&1 || true))"
}

# make_venv PYTHON DIRECTORY: a virtual environment with pip, or one clear line.
make_venv() {
  local python=$1 directory=$2 log
  if log=$("$python" -m venv --clear "$directory" 2>&1 </dev/null); then return; fi
  rm -rf "$directory"
  if ! "$python" -c 'import ensurepip' >/dev/null 2>&1; then
    die "$python cannot make virtual environments; on Debian and Ubuntu: apt-get install python3-venv"
  fi
  say "$log"
  die "$python -m venv $directory failed (see above)"
}

# install_checkout PYTHON EXTRAS: with DEPALMA_UV, the place of `uv` in the first environment, that is tried first. It is
# five times as fast, but reads no pip.conf.
install_checkout() {
  local pip=("$1" -m pip install --quiet --disable-pip-version-check --no-input)
  local wanted=(--editable "$root${2:+[$2]}")
  if [ -n "${DEPALMA_UV:-}" ] && { [ -x "$DEPALMA_UV" ] || "${pip[@]}" uv; }; then
    "$DEPALMA_UV" pip install --quiet --python "$1" "${wanted[@]}" && return
  fi
  # Most of what the extras bring is never imported, and compiling it takes longer than installing it.
  "${pip[@]}" ${2:+--no-compile} "${wanted[@]}"
}

# Prints what a stamp holds: the checkout's place (installed scripts name it) and the checksum of pyproject.toml.
current_stamp() { printf '%s' "$root $(cksum <"$root/pyproject.toml")"; }

# has_users_copy DIRECTORY: somebody has installed a copy of Depalma there, as the README says. These scripts only ever
# install a link to the checkout.
has_users_copy() {
  local package
  for package in "$1"/lib/python*/site-packages/depalma/__init__.py; do [ ! -f "$package" ] || return 0; done
  return 1
}

# is_in_use DIRECTORY: a process has loaded a compiled module from there, as each master and agent does.
is_in_use() { [ -d "$1" ] && grep -qsF " $(cd "$1" && pwd -P)/" /proc/[0-9]*/maps; }

# is_current DIRECTORY EXTRAS: the environment holds this checkout and these extras.
is_current() {
  local part
  for part in plain ${2//,/ }; do
    [ -f "$1/.installed-$part" ] && [ "$(cat "$1/.installed-$part")" = "$(current_stamp)" ] || return 1
  done
  ! has_users_copy "$1" && "$1/bin/python" -c '' >/dev/null 2>&1
}

# may_change DIRECTORY: installing there takes no files away from a cluster. A user's copy stays even while nothing runs
# from it here, since a service or another machine may use it.
may_change() { ! has_users_copy "$1" && ! is_in_use "$1"; }

# use_venv EXTRAS [PYTHON]: sets `venv` to an environment with this checkout and these extras. That is .venv, or
# .venv-checkout if .venv has to stay as it is.
use_venv() {
  venv="$root/.venv"
  is_current "$venv" "$1" || may_change "$venv" || venv="$root/.venv-checkout"
  ensure_venv "$venv" "$@"
}

# ensure_venv DIRECTORY EXTRAS [PYTHON]: installs this checkout and these extras there, unless they are there already.
ensure_venv() {
  local directory=$1 extras=$2 python=${3:-} stamp log part
  if is_current "$directory" "$extras"; then return; fi
  may_change "$directory" ||
    die "$directory needs other packages, but it is in use. Stop what runs from it, remove it, and try again."
  stamp="$directory/.installed-plain"
  if ! "$directory/bin/python" -m pip --version >/dev/null 2>&1 || { [ -f "$stamp" ] && ! grep -qF "$root " "$stamp"; }; then
    [ -n "$python" ] || python=$(find_python)
    say "making ${directory#"$root"/} with $("$python" -V) ($python)"
    make_venv "$python" "$directory"
  fi
  say "installing depalma${extras:+ with the extras $extras} into ${directory#"$root"/}"
  if ! log=$(install_checkout "$directory/bin/python" "$extras" 2>&1 </dev/null); then
    say "$log"
    die "pip could not install depalma (see above); is a package index reachable?"
  fi
  # Whoever asks for only some of these extras, or for none, need not install again.
  for part in plain ${extras//,/ }; do current_stamp >"$directory/.installed-$part"; done
}
