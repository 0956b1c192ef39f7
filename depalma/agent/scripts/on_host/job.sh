# Functions for the start of a Slurm script and for its srun. POSIX sh has no local variables: ours begin with _d_.

# adopt_umask USER MASK: under another account, the submitter's mask could hide the job's files from the submitter.
adopt_umask() {
    [ "$(id -un 2>/dev/null)" != "$1" ] || umask "$2"
}

# raise_limit OPTION VALUE: gives the job a soft limit of its submitter, if that is higher, up to the hard limit.
raise_limit() {
    # Each thread reserves a stack of a finite limit's size, which would use up a memory limit that is a `ulimit -d`.
    if [ "$1" = -s ] && [ "$2" != unlimited ] && [ "$(ulimit -d)" != unlimited ]; then return; fi
    _d_limit=$(ulimit -S "$1")
    if [ "$_d_limit" != unlimited ] && { [ "$2" = unlimited ] || [ "$2" -gt "$_d_limit" ]; }; then
        ulimit -S "$1" "$2" || ulimit -S "$1" "$(ulimit -H "$1")"
    fi 2>/dev/null
}

# suggest NAME VALUE: sets a variable unless the user has, and records it (model/attempts/set_variables.py).
suggest() {
    eval "[ -z \"\${$1+set}\" ]" || return 0
    export "$1=$2"
    DEPALMA_SET_FOR_SCRIPT="$DEPALMA_SET_FOR_SCRIPT $1=$2"
}

# begin_job NODES: sets the variables that only the host knows.
begin_job() {
    _d_bin=$DEPALMA_SCRATCH/.depalma/slurm _d_machine=$(uname -n)
    [ -d "$SLURM_SUBMIT_DIR" ] || SLURM_SUBMIT_DIR=$PWD
    export PATH="$_d_bin:$PATH" SLURM_JOB_ID SLURM_JOBID="$SLURM_JOB_ID" SLURM_JOB_USER="${DEPALMA_JOB_USER:-$USER}" \
        SLURMD_NODENAME="$_d_machine" SLURM_NODELIST="$_d_machine" SLURM_JOB_NODELIST="$_d_machine" \
        SLURM_NNODES="$1" SLURM_JOB_NUM_NODES="$1" SLURM_NODEID=0 SLURM_PROCID=0 SLURM_LOCALID=0 SLURM_GTIDS=0 \
        SLURM_TASK_PID=$$ SLURM_TMPDIR="$DEPALMA_SCRATCH" SLURM_JOB_START_TIME="$(date +%s)"
    export DEPALMA_SET_FOR_SCRIPT='SLURM_* SLURMD_* _d_* PATH+=*/.depalma/slurm* PATH+=*/.depalma/steps/*'
    export USER="${USER:-$SLURM_JOB_USER}" # An image gets none of the host's variables.
    export LOGNAME="${LOGNAME:-$USER}"
    _d_user=$(id -u 2>/dev/null) && export SLURM_JOB_UID="$_d_user" SLURM_JOB_GID="$(id -g)"
    if ! command -v bash >/dev/null || [ ! -x /usr/bin/env ]; then
        export _d_variant=without-bash PATH="$_d_bin/without-bash:$PATH"
    elif [ -n "$BASH_ENV" ]; then
        export _d_variant=with-bash-env PATH="$_d_bin/with-bash-env:$PATH"
    fi
    [ "${SLURM_DEPALMA_LIMIT_S:-0}" = 0 ] || export SLURM_JOB_END_TIME=$((SLURM_JOB_START_TIME + SLURM_DEPALMA_LIMIT_S))
    [ -z "$DEPALMA_GPUS" ] || export SLURM_JOB_GPUS="$DEPALMA_GPUS" \
        _d_cuda_devices="$CUDA_VISIBLE_DEVICES" _d_rocm_devices="$HIP_VISIBLE_DEVICES"
    _d_restarts=$((DEPALMA_ATTEMPT - 1 - ${SLURM_DEPALMA_RETURNED:-0}))
    [ "$_d_restarts" -le 0 ] || export SLURM_RESTART_COUNT="$_d_restarts"
    # Steps get these back from srun, as in Slurm, after a tool such as Snakemake has removed all SLURM_ variables.
    for _d_name in JOB_ID JOB_NAME JOB_USER JOB_ACCOUNT JOB_PARTITION JOB_NODELIST JOB_NUM_NODES NODEID CPUS_ON_NODE; do
        eval "export _d_kept_$_d_name=\"\$SLURM_$_d_name\""
    done
    [ "$1" = 1 ] || join_nodes
}

# join_nodes: starts the step daemon. It returns only on the first node, when the daemons of all nodes are ready.
join_nodes() {
    _d_state=$DEPALMA_SCRATCH/.depalma/steps
    mkdir -p "$_d_state/bin" || exit
    "$DEPALMA_PYTHON" -E -P -m depalma.ctl.slurm.step_identity "$_d_state/identity" || exit
    export PATH="$_d_state/bin:$PATH"
    # MPICH's mpirun would send all ranks this machine's name and variables, with its GPUs. srun gives them their own.
    [ -z "$DEPALMA_GANG_INTERFACE" ] || suggest HYDRA_IFACE "$DEPALMA_GANG_INTERFACE"
    suggest HYDRA_ENV none
    # Open MPI would bind the ranks of all jobs to the first cores. Version 5 reads only the second name.
    suggest OMPI_MCA_hwloc_base_binding_policy none
    suggest PRTE_MCA_hwloc_default_binding_policy "$OMPI_MCA_hwloc_base_binding_policy"
    [ -n "${PET_RDZV_CONF+set}" ] || DEPALMA_SET_FOR_SCRIPT="$DEPALMA_SET_FOR_SCRIPT PET_RDZV_CONF" # see steps/
    set -- "$DEPALMA_PYTHON" -I -S "$_d_bin/steps.pyz" stepd
    [ "$DEPALMA_GANG_RANK" = 0 ] || exec "$@"
    # The daemon is no child of the script, whose `wait` would wait for it.
    _d_exports=$("$@" &)
    eval "${_d_exports:-exit 1}"
}

# file_name DIRECTORY PATTERN: sets _d_name.
file_name() {
    _d_name='' _d_rest=$2
    case $2 in
        '') return ;;
        none) _d_rest=/dev/null ;;
        *\\*) _d_name=$(printf %s "$2" | tr -d '\\') _d_rest='' ;;
    esac
    while [ "${_d_rest#*%}" != "$_d_rest" ]; do
        _d_name=$_d_name${_d_rest%%\%*} _d_rest=${_d_rest#*%}
        _d_width=${_d_rest%%[!0-9]*}
        _d_rest=${_d_rest#"$_d_width"}
        case $_d_rest in
            %*) _d_value=% ;;
            A*) _d_value=$DEPALMA_JOB_ID ;;
            a*) _d_value=${SLURM_ARRAY_TASK_ID:-4294967294} ;;
            b*) _d_value=$((${SLURM_ARRAY_TASK_ID:-4294967294} % 10)) ;;
            j*) _d_value=$SLURM_JOB_ID ;;
            J*) _d_value=$SLURM_JOB_ID${SLURM_STEP_ID:+.$SLURM_STEP_ID} ;;
            N*) _d_value=$DEPALMA_HOST _d_width='' ;;
            n*) _d_value=${SLURM_NODEID:-0} ;;
            r*) _d_value=${SLURM_RESTART_COUNT:-0} ;;
            s*) _d_value=${SLURM_STEP_ID:-batch} ;;
            t*) _d_value=$SLURM_PROCID ;;
            u*) _d_value=$SLURM_JOB_USER _d_width='' ;;
            x*) _d_value=$SLURM_JOB_NAME _d_width='' ;;
            *) _d_name=$_d_name%$_d_width; continue ;;
        esac
        case $_d_value in *[!0-9]*) _d_width='' ;; esac
        while [ ${#_d_value} -lt "${_d_width:-0}" ] && [ ${#_d_value} -lt 10 ]; do _d_value=0$_d_value; done
        _d_name=$_d_name$_d_value _d_rest=${_d_rest#?}
    done
    _d_name=$_d_name$_d_rest
    case $_d_name in /*) ;; *) _d_name=$1/$_d_name ;; esac
}

# make_file DIRECTORY append|truncate PATTERN: sets _d_name.
make_file() {
    file_name "$1" "$3"
    [ -n "$_d_name" ] || return 0
    [ -d "${_d_name%/*}/" ] || mkdir -p "${_d_name%/*}" || exit
    case $2$_d_name in [aA]* | */dev/std???) ;; *) true >"$_d_name" || exit ;; esac
}

# open_files DIRECTORY append|truncate INPUT OUTPUT ERROR: an empty pattern leaves its stream alone.
open_files() {
    file_name "$1" "$3"
    [ -z "$3" ] || exec <"$_d_name" || exit
    make_file "$1" "$2" "$4"
    [ -z "$4" ] || exec >>"$_d_name" || exit
    make_file "$1" "$2" "$5"
    [ -z "$5" ] || printf 'stderr goes to %s\n' "${_d_name#/.depalma/outside/??}" >&2
    [ -z "$5" ] || exec 2>>"$_d_name" || exit
    # The launcher of an image has said these before the log was open.
    [ -z "$5" ] || [ ! -f /.depalma/warnings ] || cat /.depalma/warnings >&2
}

# host_file OPTION PREFIX DIRECTORY ABSOLUTE SUBSTITUTE: prints a pattern that leads out of the image, or else the
# substitute (ctl/slurm/outside_image.py).
host_file() {
    file_name / "$2$4"
    if [ -d "$2$3" ] && can_open "$1" "$_d_name"; then
        printf %s "$2$4"
    else
        printf 'depalma: the task cannot reach %s on this host, so its --%s is its own %s\n' "$4" "$1" "$5" >&2
        printf %s "$5"
    fi
}

# can_open OPTION PATH: a log needs only the nearest directory that exists.
can_open() {
    [ "$1" != input ] || { [ -r "$2" ]; return; }
    while [ ! -e "$2" ]; do set -- "$1" "${2%/*}"; done
    [ -w "$2" ]
}

# find_submit_directory PREFIX SUBSTITUTE visible|mounted: for a job that starts elsewhere. Its image may have other
# files at that path. With `visible`, the host's directory counts only if it appears under its own path.
find_submit_directory() {
    if [ ! -d /.depalma/outside ] || [ "$SLURM_SUBMIT_DIR" = / ] || [ "$1$SLURM_SUBMIT_DIR" -ef "$SLURM_SUBMIT_DIR" ]; then
        return
    elif [ "$3" = mounted ] && [ -d "$1$SLURM_SUBMIT_DIR" ]; then
        _d_cause="the image has its own $SLURM_SUBMIT_DIR" SLURM_SUBMIT_DIR=$1$SLURM_SUBMIT_DIR
    else
        _d_cause="the task does not see your $SLURM_SUBMIT_DIR" SLURM_SUBMIT_DIR=$2
    fi
    printf 'depalma: %s, so $SLURM_SUBMIT_DIR is %s\n' "$_d_cause" "$SLURM_SUBMIT_DIR" | tee -a /.depalma/warnings >&2
}

# signal_at SIGNAL TIME PID: the timer is no child of the process, which might wait for it, and does not outlive it long.
signal_at() {
    ( (
        while _d_left=$(($2 - $(date +%s))) && [ $_d_left -gt 0 ]; do
            sleep $((_d_left < 10 ? _d_left : 10))
            kill -0 "$3" || exit
        done
        kill "-$1" "$3"
    ) & ) </dev/null >/dev/null 2>&1
}
