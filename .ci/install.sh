# Sourced by bin/test and .ci/run: installs the programs, packages and Pythons that each suite needs.
# shellcheck shell=bash

# The programs that tests drive, each with the Debian package that holds it. A path is a pattern for a library.
first_stage_programs=(
  ip:iproute2 nft:nftables strace:strace ps:procps tmux:tmux nsenter:util-linux prlimit:util-linux mount:mount
  losetup:mount mkfs.ext4:e2fsprogs systemd-analyze:systemd git:git curl:curl ssh:openssh-client rsync:rsync
  parallel:parallel zsh:zsh ksh:ksh busybox:busybox-static chromium-headless-shell:chromium-headless-shell
  docker-registry:docker-registry htpasswd:apache2-utils skopeo:skopeo umoci:umoci mmdebstrap:mmdebstrap crun:crun
)
first_stage_extras=test,browser,lint # the check of determinism asks mypy for types
later_programs=(
  faketime:faketime nginx:nginx-light tinyproxy:tinyproxy-bin sshd:openssh-server tcsh:tcsh fish:fish cron:cron
  pkaction:polkitd dbus-daemon:dbus '/lib/*/security/pam_systemd.so:libpam-systemd' '/usr/lib/*/libEGL.so.1:libegl1'
  '/usr/lib/*-linux-*/libvulkan.so.1:libvulkan1' '/usr/lib/*/libOpenCL.so.1:ocl-icd-libopencl1' certutil:libnss3-tools
  cc:gcc /usr/include/time.h:libc6-dev
)

# install_suite NAME: all suites but `quick` and `gpu` build on what the first stage needs.
install_suite() {
  case $1 in
    quick | gpu) return 0 ;;
    features | faults) install_programs "${first_stage_programs[@]}" ;;
    *) install_programs "${first_stage_programs[@]}" "${later_programs[@]}" ;;
  esac
  DEPALMA_UV="$venv/bin/uv"
  case $1 in
    long | browser | libraries | dask-ray | slurm) use_venv "$first_stage_extras,libraries" ;;
    *) use_venv "$first_stage_extras" ;;
  esac
  case $1 in
    features) install_python 3.15 ;;
    projects) install_package_managers; install_old_packages ;;
    training) install_pytorch ;;
    slurm) install_pytorch; install_mpi ;;
    pythons) install_python 3.15; install_tests_of_cpython ;;
  esac
}

# Root can install everything, so nothing may be missing there. Other accounts go without, and tests skip.
go_without() {
  [ "$(id -u)" != 0 ] || die "missing: $*"
  say "missing, so its tests are skipped: $*"
}

# install_programs PROGRAM:PACKAGE...
install_programs() {
  local pair missing=()
  for pair in "$@"; do
    case $pair in
      /*) compgen -G "${pair%%:*}" ;;
      *) command -v "${pair%%:*}" ;;
    esac >/dev/null || missing+=("${pair##*:}")
  done
  /usr/bin/python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
  [ ${#missing[@]} -gt 0 ] || return 0
  if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    go_without "${missing[*]} (installing needs root and apt-get)"
    return 0
  fi
  export DEBIAN_FRONTEND=noninteractive
  apt-get update -qq || true
  apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null || go_without "${missing[*]}"
}

# find_version VERSION: prints an interpreter of that version, or nothing.
find_version() {
  local candidate
  for candidate in "/usr/bin/python$1" "$root/.venv-python$1/bin/python" "python$1" \
    "${PYENV_ROOT:-$HOME/.pyenv}"/versions/"$1".*/bin/python; do
    if "$candidate" -c "import venv, ensurepip" >/dev/null 2>&1; then printf '%s' "$candidate"; return; fi
  done
}

# provide_python VERSION: as find_version, but takes a version that the machine lacks from conda-forge.
provide_python() {
  [ -n "$(find_version "$1")" ] || ! command -v micromamba >/dev/null ||
    micromamba create -q -y --no-pyc -p "$root/.venv-python$1" -c conda-forge "python=$1" >/dev/null ||
    say "conda-forge gave no Python $1"
  find_version "$1"
}

# install_python VERSION: makes .venv-VERSION, with the checkout and the extra `test`.
install_python() {
  local python
  ! is_current "$root/.venv-$1" test || return 0
  python=$(provide_python "$1")
  if [ -n "$python" ]; then ensure_venv "$root/.venv-$1" test "$python"; else go_without "Python $1"; fi
}

# Links .venv-cpython to the package `test` of a Python that has its tests of executors. Many builds come without them.
install_tests_of_cpython() {
  local version python place='import test.test_concurrent_futures.util; print(*test.__path__)' tests
  for version in 3.14 3.13; do
    python=$(find_version "$version")
    tests=$("$python" -I -c "$place" 2>/dev/null) || continue
    mkdir -p "$root/.venv-cpython"
    ln -sfn "$tests" "$root/.venv-cpython/test"
    return
  done
  go_without "Python 3.13 or 3.14 with the package test.test_concurrent_futures"
}

# For the tests of training. With the libraries of CUDA, that takes 6 GiB.
install_pytorch() {
  local python=.venv-torch/bin/python libraries=(torch numpy msgspec deepspeed lightning transformers accelerate)
  [ -x "$python" ] || make_venv "$venv/bin/python" "$root/.venv-torch"
  "$DEPALMA_UV" pip install --quiet --python "$python" "${libraries[@]}" ||
    "$python" -m pip install --quiet --no-compile "${libraries[@]}"
  # The members of a job start at the same moment, and each would compile all these modules.
  "$python" -c 'import lightning, torch.distributed.run'
}

# The two implementations have programs and libraries of the same names, so each gets an environment of its own.
install_mpi() {
  local mpi
  for mpi in mpich openmpi; do
    [ -x ".venv-$mpi/bin/mpirun" ] ||
      micromamba create -q -y --no-pyc -p "$root/.venv-$mpi" -c conda-forge python=3.14 "$mpi" mpi4py ||
      { make_venv "$venv/bin/python" "$root/.venv-$mpi" && ".venv-$mpi/bin/pip" install --quiet "$mpi" mpi4py; }
  done
}

# A project or an image may have older releases of Depalma's dependencies than Depalma itself allows.
install_old_packages() {
  local wanted=(--target "$root/.venv-old-packages" 'cloudpickle<3' 'urllib3<2')
  "$venv/bin/python" -m pip install --quiet --upgrade --no-warn-conflicts "${wanted[@]}"
}

# The tools whose locks Depalma honours. The versions of `pdm[locked]` are those that PDM was tested with.
install_package_managers() {
  local wanted
  for wanted in 'poetry poetry-plugin-export' 'pdm[locked]' pipenv; do
    local directory="$root/.venv-${wanted%%[ []*}"
    [ -d "$directory" ] || "$DEPALMA_UV" venv --quiet --python "$venv/bin/python" "$directory"
    xargs "$DEPALMA_UV" pip install --quiet --python "$directory" <<<"$wanted" ||
      xargs "$venv/bin/python" -m pip --python "$directory" install --quiet --no-compile <<<"$wanted"
  done
  [ -x .venv-pixi/bin/pixi ] || micromamba create -q -y -p "$root/.venv-pixi" -c conda-forge pixi || go_without pixi
}
