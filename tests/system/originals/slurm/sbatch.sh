# Programs for `sbatch`, from its manual. Each is a function whose braces stand at the start of their lines.

sbatch_defaults() {
    printf '#!/bin/sh\necho "$# $1"; echo to stderr >&2; echo "$MINE $SLURM_JOB_NAME"; exit 7\n' >job.sh
    MINE=kept status sbatch --wait job.sh 'a b' c | sed -E 's/[0-9]+$/N/;s/exit N/exit/'
    cat slurm-*.out
    status sbatch --wait --quiet --job-name=named job.sh
    printf '#!/bin/sh\necho piped\n' | sbatch --wait --parsable --output=piped | grep -cE '^[0-9]+$'
    sbatch -QW --output=wrapped --wrap 'echo "$SLURM_JOB_NAME"'
    cat piped wrapped
}

sbatch_directives() {
    printf '%s\n' '#!/bin/bash' '# a comment' '#SBATCH -J "two words" # why' '' '#SBATCH --ntasks 2 -c2' \
        '##SBATCH --mem=1' '#SBATCH --comment=script --account=physics' 'variables JOB_NAME NTASKS CPUS_PER_TASK' \
        '#SBATCH --mem=2' 'variables JOB_ACCOUNT' >job.sh
    sbatch -QW -o first job.sh
    SBATCH_JOB_NAME=variable SBATCH_ACCOUNT=biology sbatch -QW -o second --account=physics job.sh
    cat first second
}

sbatch_variables_as_options() {
    SBATCH_PARTITION=small SBATCH_MEM_PER_NODE=50 SBATCH_DISTRIBUTION=cyclic SBATCH_THREADS_PER_CORE=1 \
        batch <<<'variables JOB_PARTITION MEM_PER_NODE DISTRIBUTION THREADS_PER_CORE'
}

sbatch_variable_of_a_flag_is_true() {
    SBATCH_WAIT=true status sbatch -Q --wrap 'exit 7'
    sbatch -QW --dependency=singleton --wrap true
}

sbatch_within_an_array() {
    batch --array=7 <<<"sbatch -QW -o inner --wrap 'echo shard\$SLURM_ARRAY_TASK_ID'; cat inner"
}

sbatch_directives_of_pbs() {
    printf '%s\n' '#!/bin/bash' '#PBS -N of-pbs' 'variables JOB_NAME' >job.sh
    sbatch -QW -o first job.sh
    sbatch -QW -o second --ignore-pbs job.sh
    cat first second
}

sbatch_refusals() {
    for option in --no-such-option --time=soon --ntasks=0 --array=3-1 --mem=much --open-mode=x --signal=NOPE \
        --dependency=soon:1 --begin=never --nodes=x --wait-all-nodes=2; do
        sbatch --hold "$option" --wrap true || echo "$option is refused"
    done
    status sbatch missing.sh
    status sbatch --wrap true job.sh
    squeue -h | wc -l
}

sbatch_code_of_a_refusal() {
    status sbatch --time=soon --wrap true
}

sbatch_after_an_unknown_job() {
    status sbatch --quiet --hold --dependency=afterok:999999 --wrap true
}

sbatch_script_without_interpreter() {
    echo true >job.sh
    status sbatch -QW job.sh
}

sbatch_shell_of_a_wrapped_line() {
    sbatch -QW -o out --wrap 'echo "a\tb" {1..3}'
    cat out
}

sbatch_unknown_partition() {
    status sbatch -QW --partition=none --wrap true
}

sbatch_test_only() {
    status sbatch --test-only --wrap 'touch ran' | tail -n 1
    squeue -h | wc -l
}

sbatch_without_files() {
    sbatch -QW --input=None --output=NONE --error=none --wrap 'cat; echo out; echo err >&2'
    echo $?
    ls | grep -i none
}

sbatch_file_names() {
    submit --job-name=n --output='%x-%u-%%-%j.o' --error='%5j.e' --wrap 'echo out; echo err >&2'
    ended "$job"
    cat "n-$USER-%-$job.o" "$(printf %05d "$job").e"
    submit --array=3,12 --output='%A_%3a' --wrap 'echo $SLURM_ARRAY_TASK_ID'
    ended "$job"
    cat "${job}_003" "${job}_012"
    sbatch -QW --nodelist=h2 --output='on-%N-%n-%t-%s' --wrap true
    ls -d on-*
}

sbatch_open_mode() {
    echo before | tee kept >replaced
    sbatch -QW --output=kept --open-mode=append --wrap 'echo after'
    sbatch -QW --output=replaced --wrap 'echo after'
    cat kept replaced
}

sbatch_missing_directory_of_output() {
    submit --output=missing/out --wrap 'echo text'
    ended "$job"
}

sbatch_input_and_directory() {
    mkdir there
    echo line >given
    sbatch -QW --chdir=there --input="$PWD/given" --output=out --wrap 'cat; basename $PWD; basename $SLURM_SUBMIT_DIR'
    cat there/out
}

sbatch_relative_input() {
    mkdir there
    echo here >given
    echo there >there/given
    sbatch -QW --chdir=there --input=given --output=out --wrap cat
    cat there/out
}

sbatch_export() {
    export A=1 B=2
    printf 'A=from file\0C=3\0' >exports
    for option in --export=NONE --export=A --export=ALL,A=5,C=x=y --export=B,C=6 --export-file=exports; do
        sbatch -QW -o out "$option" --wrap 'echo "${A-} ${B-} ${C-}"'
        cat out
    done
}

sbatch_exported_function() {
    greet() { echo "hello $1"; }
    export -f greet
    batch <<<'greet you'
}

sbatch_one_index_by_hand() {
    batch --export=ALL,SLURM_ARRAY_TASK_ID=3 <<<'variables ARRAY_TASK_ID'
}

sbatch_umask() {
    umask 027
    batch <<<'umask'
}

sbatch_plain_variables() {
    batch --nodelist=h1 <<'END'
variables JOB_NODELIST NODELIST NNODES JOB_NUM_NODES NTASKS NPROCS CPUS_PER_TASK CPUS_ON_NODE JOB_CPUS_PER_NODE
variables TASKS_PER_NODE PROCID LOCALID NODEID GTIDS JOB_PARTITION CLUSTER_NAME JOB_USER ARRAY_JOB_ID RESTART_COUNT
echo "$SLURMD_NODENAME" $((SLURM_JOB_ID == SLURM_JOBID)) $((SLURM_TASK_PID == $$))
[ "$SLURM_SUBMIT_DIR" = "$PWD" ] && [ -n "$SLURM_SUBMIT_HOST" ] && echo from here
END
}

sbatch_names_of_variables() {
    batch <<<'compgen -e | grep ^SLURM'
}

sbatch_tasks_and_cpus() {
    for options in --ntasks=3 '--ntasks=2 --cpus-per-task=2' '--nodes=2 --ntasks=5' '--nodes=2 --ntasks-per-node=2' \
        --nodes=2 '--ntasks=4 --tasks-per-node=2' '--nodes=1-2 --use-min-nodes --wait-all-nodes=1'; do
        batch $options <<<'variables NNODES NTASKS CPUS_PER_TASK NTASKS_PER_NODE; srun echo task | wc -l'
    done
}

sbatch_uneven_tasks() {
    batch --nodes=2 --ntasks=4 <<<'variables TASKS_PER_NODE JOB_CPUS_PER_NODE CPUS_ON_NODE'
}

sbatch_tasks_that_do_not_fill_the_nodes() {
    batch --ntasks=3 --ntasks-per-node=2 <<<'variables TASKS_PER_NODE'
}

sbatch_range_of_nodes() {
    batch --nodes=1-2 <<<'variables NNODES'
}

sbatch_more_cpus_than_tasks() {
    for option in --mincpus=3 --exclusive; do
        batch "$option" <<<'variables CPUS_ON_NODE JOB_CPUS_PER_NODE CPUS_PER_TASK TASKS_PER_NODE'
    done
}

sbatch_tasks_of_an_exclusive_job() {
    batch --exclusive --nodes=2 <<<'variables TASKS_PER_NODE; srun echo task | wc -l'
}

sbatch_overcommit() {
    batch --nodes=1 --ntasks=6 --overcommit <<<'variables NTASKS CPUS_ON_NODE OVERCOMMIT; srun echo task | wc -l'
}

sbatch_memory() {
    for options in --mem=1G '--mem-per-cpu=100 --ntasks=2' '--mem-per-gpu=200M --gpus=1'; do
        batch $options <<<'variables MEM_PER_NODE MEM_PER_CPU MEM_PER_GPU'
    done
}

sbatch_gpus() {
    for options in --gres=gpu:2 '--gpus=1 --cpus-per-gpu=3' '--gpus-per-task=1 --ntasks=2 --nodes=1' \
        '--gpus-per-node=1 --nodes=2' '--gpus=2 --ntasks-per-gpu=2 --nodes=1'; do
        batch $options <<'END'
variables GPUS GPUS_PER_NODE GPUS_PER_TASK GPUS_ON_NODE JOB_GPUS CPUS_PER_GPU CPUS_ON_NODE NTASKS_PER_GPU
echo "$CUDA_VISIBLE_DEVICES"
srun printenv CUDA_VISIBLE_DEVICES | sort
END
    done
}

sbatch_gpus_per_socket() {
    batch --gpus-per-socket=1 --sockets-per-node=1 <<<'variables GPUS_PER_SOCKET GPUS_ON_NODE'
}

sbatch_places() {
    echo h2 >nodes
    for option in --nodelist=h2 --nodefile=./nodes --exclude=h1 --partition=small --constraint=fast --prefer=fast; do
        batch "$option" <<<'echo $SLURMD_NODENAME'
    done
}

sbatch_list_of_nodes() {
    batch --nodes=2 <<<'variables JOB_NODELIST'
}

sbatch_two_named_nodes() {
    batch --nodelist=h1,h2 <<<'scontrol show hostnames | sort'
}

sbatch_counted_resources() {
    for options in '--licenses=solver --nodelist=h1' '--gres=disk:2 --nodelist=h1'; do
        submit $options --wrap 'sleep 300'
        first=$job
        reaches "$job" RUNNING
        submit $options --wrap true
        squeue -h -j "$job" -o %T
        scancel "$first"
        ended "$job"
    done
}

sbatch_array() {
    submit --array=2-8:3%1 --output=out%a --wrap 'mkdir only-one || exit; sleep 0.3; rmdir only-one
variables ARRAY_TASK_ID ARRAY_TASK_COUNT ARRAY_TASK_MIN ARRAY_TASK_MAX ARRAY_TASK_STEP
echo $SLURM_JOB_ID $SLURM_ARRAY_JOB_ID >>ids; exit $((SLURM_ARRAY_TASK_ID == 5))'
    ended "$job" | sort
    cat out2 out5 out8
    cut -d' ' -f1 ids | sort -u | wc -l
    [ "$(cut -d' ' -f2 ids | sort -u)" = "$job" ] && echo one array
    status sbatch -QW -o /dev/null --array=1,3 --wrap 'exit $SLURM_ARRAY_TASK_ID'
}

sbatch_dependencies() {
    submit --hold --wrap 'echo first >>order; exit 1'
    first=$job
    submit --dependency="afterok:$first" --kill-on-invalid-dep=yes --wrap 'echo afterok >>order'
    never=$job
    submit --dependency="afternotok:$first" --wrap 'echo afternotok >>order'
    submit --dependency="afterany:$first,afterok:$job" --job-name=one --wrap 'echo afterany >>order'
    submit --dependency=singleton --job-name=one --wrap 'echo singleton >>order'
    scontrol release "$first"
    ended "$job"
    ended "$never"
    cat order
}

sbatch_corresponding_tasks() {
    submit --array=1-2 --hold --wrap 'exit $((SLURM_ARRAY_TASK_ID == 1))'
    first=$job
    submit --array=1-2 --dependency="aftercorr:$first" --kill-on-invalid-dep=yes --wrap 'touch ran$SLURM_ARRAY_TASK_ID'
    scontrol release "$first"
    ended "$job" | sort
    ls -d ran*
}

sbatch_after_the_start() {
    submit --hold --wrap 'sleep 8; touch over'
    first=$job
    submit --dependency="after:$first" --output=out --wrap 'ls over || echo meanwhile'
    scontrol release "$first"
    ended "$job"
    tail -n 1 out
}

sbatch_minutes_after_the_start() {
    submit --wrap true
    ended "$job"
    submit --dependency="after:$job+10" --wrap true
    sleep 2
    squeue -h -j "$job" -o %T
}

sbatch_after_a_cancelled_job() {
    submit --hold --wrap true
    first=$job
    submit --dependency="afternotok:$first" --kill-on-invalid-dep=yes --wrap true
    scancel "$first"
    ended "$job"
}

sbatch_dependency_that_is_never_met() {
    submit --hold --wrap false
    first=$job
    submit --dependency="afterok:$first" --wrap true
    scontrol release "$first"
    ended "$first"
    squeue -h -j "$job" -o %T
}

sbatch_begin_and_deadline() {
    submit --begin=now+1hour --wrap true
    has_reason() { [ "$(squeue -h -j "$job" -o %r)" = BeginTime ]; }
    eventually has_reason
    start=$(date +%s)
    batch --begin=now+3 --deadline=now+1hour --time=5 <<<"echo \$((\$(date +%s) >= $start + 2))"
}

sbatch_time_limit() {
    # Slurm signals children first, so the script must outlive its child.
    batch --time=0:10 <<<'trap "echo warned; exit" TERM; while :; do sleep 1 & wait; done'
}

sbatch_seconds_of_a_time_limit() {
    batch --time=0:01 <<<'sleep 20'
}

sbatch_forms_of_time() {
    for limit in 90 5:00 1:02:00 2-3 2-3:04 0 UNLIMITED; do
        submit --hold --time="$limit" --wrap true
    done
    squeue -h -S i -o %l
}

sbatch_signal() {
    batch --time=2 --signal=B:USR1@105 <<<'trap "echo script; exit" USR1; sleep 300 & wait'
}

sbatch_requeue() {
    submit --requeue --output=out --open-mode=append --wrap 'variables RESTART_COUNT; [ -e ran ] || { touch ran; sleep 300; }'
    eventually test -e ran
    status scontrol requeue "$job"
    eventually grep -q =1 out
    grep RESTART out
    submit --no-requeue --wrap 'sleep 300'
    reaches "$job" RUNNING
    status scontrol requeue "$job"
}

sbatch_order_of_the_queue() {
    submit --exclusive --nodelist=h1 --wrap 'sleep 300'
    first=$job
    reaches "$job" RUNNING
    submit --exclusive --nodelist=h1 --nice=1000 --wrap 'echo nice >>order'
    last=$job
    submit --exclusive --nodelist=h1 --wrap 'echo plain >>order'
    submit --exclusive --nodelist=h1 --priority=TOP --wrap 'echo top >>order'
    scancel "$first"
    ended "$last"
    cat order
}

sbatch_labels() {
    batch --account=physics --qos=normal --comment='a b' --wckey=key --mail-type=NONE --mail-user=ada <<'END'
variables JOB_ACCOUNT JOB_QOS JOB_UID JOB_GID
squeue -h -j $SLURM_JOB_ID -o '%a %q %k %w'
END
}

sbatch_killed_script() {
    batch <<<'kill -KILL $$'
    status sbatch -QW -o /dev/null --wrap 'kill -SEGV $$'
}

sbatch_whole_nodes_with_tasks_per_core() {
    batch --nodes=2 --exclusive --ntasks-per-core=1 <<<'variables NTASKS TASKS_PER_NODE'
}

sbatch_raised_limits() {
    ulimit -Ss 65536
    batch <<<'ulimit -s'
    ulimit -Ss unlimited
    batch <<<'ulimit -s'
}

sbatch_lowered_limits() {
    ulimit -Sn 333
    batch <<<'[ $(ulimit -n) = 333 ] && echo lowered || echo kept'
}

sbatch_export_in_quotes() {
    batch --export=ALL,'"L=a,b"' <<<'echo "$L"; srun --export=ALL,\"M=c,d\" printenv M'
}

sbatch_export_of_a_quoted_value() {
    batch --export=ALL,'A="x,y"' <<<'echo "$A"'
}

sbatch_export_before_all() {
    A=old batch --export=A=new,ALL <<<'echo "$A"'
}
