#!/bin/sh
# Runs ../mpirun.sh, under the name of this link, in a job that has BASH_ENV.
_d_programs=$DEPALMA_SCRATCH/.depalma/slurm
. "$_d_programs/with-bash-env/start_bash.sh"
start_bash -c '. "$DEPALMA_SCRATCH/.depalma/slurm/mpirun.sh"' "$0" "$@"
