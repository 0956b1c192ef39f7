#!/bin/sh
# Runs ../mpirun.sh in an image that has no bash.
. "$DEPALMA_SCRATCH/.depalma/slurm/mpirun.sh"
