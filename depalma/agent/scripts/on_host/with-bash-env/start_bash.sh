# Starts bash with the given arguments, but keeps it from reading the file that BASH_ENV names. That file could undo the
# script's variables and directory, which Slurm's srun and the real mpirun pass on as they are.
start_bash() {
    [ -z "${BASH_VERSION-}" ] || set +o posix # An exported SHELLOPTS would carry this to the tasks.
    if [ -n "${BASH_ENV-}" ]; then
        export _d_bash_env="$BASH_ENV"
        unset BASH_ENV
    fi
    . "$_d_programs/exec.sh"
    _d_exec bash "$@"
}
