# Programs for `srun`, outside of a job and for its steps.

srun_output_and_exit_code() {
    status srun --quiet sh -c 'echo "$1"; echo err >&2; exit 3' sh 'a  b' 2>err
    grep -c '^err$' err
    status srun --ntasks=2 sh -c 'exit $((SLURM_PROCID + 4))'
    status srun sh -c 'kill -KILL $$'
    status srun
}

srun_missing_program() {
    status srun ./missing
}

srun_as_a_job() {
    mkdir there
    B=2 srun --nodes=2 --ntasks=4 --ntasks-per-node=2 --label --job-name=x --chdir="$PWD/there" --export=ALL,A=3 --time=5 --mem=50 \
        sh -c 'echo $A$B $SLURM_JOB_NAME ${PWD##*/} $SLURM_NODEID $SLURM_LOCALID' | sort
    srun --open-mode=truncate --input=none --output=o%t --error=e%t --ntasks=2 sh -c 'echo o$SLURM_PROCID; echo e$SLURM_PROCID >&2'
    cat o0 o1 e0 e1
}

srun_opens_its_files_before_chdir() {
    mkdir sub
    echo top >in
    echo kept | tee sub/in >sub/out
    srun --chdir=sub --input=in --output=out --error=err%t sh -c 'cat; echo "${PWD##*/}" >&2'
    cat out sub/out sub/err0
    srun --chdir=sub --nodes=2 --output=both sh -c 'basename "$(pwd -P)"'
    cat both
}

srun_options_of_its_step() {
    srun --nodes=2 --ntasks=4 --ntasks-per-node=2 --distribution=cyclic --unbuffered --exact --overlap --mpi=none --preserve-env \
        sh -c 'echo $SLURM_PROCID $SLURM_NODEID' | sort
    srun --ntasks=2 --kill-on-bad-exit sh -c '[ $SLURM_PROCID = 0 ] || exit 3; sleep 200 && echo survived'
    echo $(($? != 0))
}

srun_input() {
    printf 'a\nb\n' >given
    srun wc -l <given
    cat given | srun wc -l
    srun --ntasks=2 --label wc -l <given | sort
}

srun_terminal() {
    script -qec 'srun --pty sh -c "test -t 0 && test -t 1 && echo a terminal; exit 4"' /dev/null >out
    echo "exit $?"
    grep -c 'a terminal' out
}

srun_interrupted() {
    set -m
    srun --quit-on-interrupt --disable-status sh -c 'touch runs; sleep 300' &
    eventually test -e runs
    kill -INT $!
    wait $!
    is_empty() { [ -z "$(squeue -h)" ]; }
    eventually is_empty && echo cancelled
}

step_variables() {
    batch --nodes=2 --ntasks=4 --ntasks-per-node=2 <<'END'
srun variables PROCID LOCALID NODEID NTASKS NPROCS NNODES GTIDS STEP_ID STEPID STEP_NUM_NODES STEP_NUM_TASKS \
    STEP_TASKS_PER_NODE TASKS_PER_NODE JOB_NUM_NODES | sort
srun --nodes=1 --ntasks=1 --cpus-per-task=2 variables NTASKS NNODES STEP_ID CPUS_PER_TASK STEP_NUM_NODES
srun bash -c 'echo $((SLURM_TASK_PID == $$)) ${SLURM_LAUNCH_NODE_IPADDR:+address}'
END
}

step_variables_of_a_part() {
    batch --nodes=2 --ntasks=4 --ntasks-per-node=2 <<<'srun --nodes=1 --ntasks=1 variables TASKS_PER_NODE JOB_NUM_NODES CPUS_ON_NODE'
}

step_places() {
    batch --nodes=2 --ntasks=4 --ntasks-per-node=2 <<'END'
nodes=($(scontrol show hostnames))
echo "${nodes[1]}" >listed
where() { echo "$1:" $(srun "$@" bash -c 'echo $SLURM_PROCID@$SLURMD_NODENAME' | sort | sed "s/${nodes[0]}/A/;s/${nodes[1]}/B/"); }
where --distribution=block
where --distribution=cyclic
where --ntasks=2
where --ntasks-per-node=1 --ntasks=2
where --tasks-per-node=1 --ntasks=2
where --nodes=1 --ntasks=2 --relative=1
where --nodes=1 --ntasks=1 --nodelist="${nodes[1]}"
where --nodes=1 --ntasks=1 --nodefile=./listed
where --nodes=1 --ntasks=1 --exclude="${nodes[0]}"
END
}

step_other_distributions() {
    batch --nodes=2 --ntasks=8 <<<'srun --distribution=plane=2 bash -c "echo \$SLURM_PROCID \$SLURM_NODEID" | sort'
}

step_too_large() {
    batch --ntasks=2 --nodes=1 <<'END'
srun --ntasks=3 echo task; echo "exit $?"
srun --nodes=2 echo task; echo "exit $?"
srun --ntasks=1 --cpus-per-task=3 echo task; echo "exit $?"
END
}

step_overcommit_and_overlap() {
    batch --ntasks=1 <<'END'
srun --ntasks=3 --overcommit echo task
srun sh -c 'touch runs; until [ -e go ]; do sleep 0.1; done' &
until [ -e runs ]; do sleep 0.1; done
srun --overlap touch go
wait
END
}

step_queue() {
    batch --ntasks=2 --nodes=1 --mem-per-cpu=100 <<'END'
for option in --exact --exclusive --exact --exclusive; do
    srun "$option" --ntasks=1 sh -c 'touch run.$$; sleep 1; ls run.* | wc -l >>counts; sleep 0.5; rm run.$$' &
done
wait
echo "$(wc -l <counts) steps, $(awk '$1 > 2' counts | wc -l) beyond the CPUs"
END
}

step_whole() {
    batch --ntasks=2 --nodes=1 --mem-per-cpu=100 <<'END'
for _ in 1 2; do srun --whole --ntasks=1 sh -c 'mkdir alone && sleep 1 && rmdir alone && echo alone' & done
wait
END
}

step_immediate() {
    batch --ntasks=1 <<'END'
srun sh -c 'touch runs; until [ -e go ]; do sleep 0.1; done' &
until [ -e runs ]; do sleep 0.1; done
timeout 20 srun --immediate=1 echo ran; echo "exit $?"
touch go
wait
srun --immediate=20 echo ran
END
}

step_wait() {
    batch --ntasks=2 <<'END'
# Slurm may overlook a task that exits while the others are still starting.
srun --wait=1 sh -c 'sleep 2; [ $SLURM_PROCID = 0 ] || exit 3; sleep 25 && echo survived'; echo "exit $?"
SLURM_WAIT=1 srun sh -c 'sleep 2; [ $SLURM_PROCID = 0 ] || exit 0; sleep 25 && echo survived'; echo "exit $?"
srun --wait=0 sh -c '[ $SLURM_PROCID = 0 ] || exit 3; sleep 1; echo survived'; echo "exit $?"
END
}

step_bad_exit() {
    batch --ntasks=2 <<'END'
task='[ $SLURM_PROCID = 0 ] || exit 3; sleep $0 && echo survived'
srun sh -c "$task" 1; echo "exit $?"
srun --kill-on-bad-exit=0 sh -c "$task" 1; echo "exit $?"
srun --kill-on-bad-exit sh -c "$task" 25; echo $(($? != 0))
SLURM_KILL_BAD_EXIT=1 srun sh -c "$task" 25; echo $(($? != 0))
END
}

step_streams() {
    batch --ntasks=2 --nodes=2 <<'END'
say='echo o$SLURM_PROCID; echo e$SLURM_PROCID >&2'
srun --output=o%t.%s --error=e%t sh -c "$say"; cat o0.0 o1.0 e0 e1
srun --output=both sh -c "$say"; sort both
srun --output=both --open-mode=append echo more; wc -l <both
srun --output=both --open-mode=truncate echo new; wc -l <both
srun --output=none --quiet sh -c "$say" 2>&1
srun --label printf 'a\nb' | sort
srun --unbuffered --ntasks=1 --nodes=1 printf 'no end'; echo
END
}

step_labels_of_many_tasks() {
    batch --overcommit --nodes=1 --ntasks=11 <<<'for n in 10 11; do srun --ntasks=$n --label echo x | sort -n | sed "s/^/>/"; done'
}

step_output_of_one_task() {
    batch --ntasks=2 <<<'srun --output=1 printenv SLURM_PROCID; [ ! -e 1 ]'
}

step_input() {
    printf 'a\nb\n' >given
    batch --ntasks=2 --nodes=2 <<'END'
for option in --input=given --input=none; do
    echo "$option" $(srun --label "$option" wc -l | sort)
done
for option in --input=all --label; do
    echo "$option" $(srun --label "$option" wc -l <given | sort)
done
for reader in 0 1; do
    srun --input=$reader --label sh -c "[ \$SLURM_PROCID != $reader ] || wc -l" <given
done
END
}

step_piped_input() {
    batch --ntasks=2 <<<'echo line | srun --label wc -l | sort'
}

step_export() {
    batch <<'END'
export A=1 B=2
for option in --export=NONE --export=B --export=A=4; do
    srun "$option" /bin/sh -c 'echo "${A-} ${B-} ${C-} $SLURM_PROCID"'
done
END
}

step_export_of_a_new_variable() {
    batch <<<'A=1 srun --export=ALL,B=2 printenv A B'
    batch --export=NONE <<<'unset SLURM_EXPORT_ENV; A=1 srun printenv A'
}

step_export_of_a_variable_that_is_set() {
    batch <<<'A=1 srun --export=ALL,A=2 printenv A'
}

step_after_export_none() {
    A=1 batch --export=NONE <<<'export B=2; srun /bin/sh -c "echo \"\${A-} \${B-}\""'
}

step_variables_as_options() {
    batch --ntasks=2 --nodes=1 --mincpus=4 <<'END'
SLURM_LABELIO=1 srun echo task | sort
SRUN_CPUS_PER_TASK=2 srun variables CPUS_PER_TASK
SLURM_STDOUTMODE=named srun echo task; cat named
END
}

step_directory_and_name() {
    mkdir there
    batch --job-name=outer <<'END'
srun --chdir="$PWD/there" --job-name=inner sh -c 'echo ${PWD##*/} $SLURM_JOB_NAME'
srun --jobid=$SLURM_JOB_ID echo own job
srun --jobid=999999 echo other job; echo "exit $?"
END
}

step_preserved_variables() {
    batch --ntasks=2 <<<'srun --preserve-env --ntasks=1 variables NTASKS'
}

step_gpus() {
    batch --gpus=2 --ntasks=2 --nodes=1 <<'END'
for options in '--gpus=1 -n1' '--gres=gpu:1 -n1' '--gpus-per-node=2 -n1' --gpus-per-task=1 '--gres=gpu -n1' '--gres=none -n1' '--ntasks-per-gpu=1 -n2'; do
    echo "$options:" $(srun $options sh -c 'echo "<$CUDA_VISIBLE_DEVICES>"' | sort)
done
END
}

step_gpus_beside_other_steps() {
    batch --gpus-per-task=1 --ntasks=2 --cpus-per-task=2 --nodes=1 <<'END'
srun --overlap printenv CUDA_VISIBLE_DEVICES | sort
srun --exact --cpus-per-task=1 --gres=none sh -c 'touch runs; until [ -e go ]; do sleep 0.1; done' &
until [ -e runs ]; do sleep 0.1; done
srun --exact --cpus-per-task=1 touch go
wait
END
}

step_gpus_with_shared_cpus() {
    batch --gres=gpu:2 --ntasks=2 --nodes=1 <<'END'
for _ in 1 2; do
    srun --overcommit --exact --ntasks=1 --gres=gpu:1 sh -c 'touch on$CUDA_VISIBLE_DEVICES; until [ -e on0 -a -e on1 ]; do sleep 0.1; done' &
done
wait
END
}

step_counts_of_its_resources() {
    batch --gres=gpu:2 --nodes=1 --ntasks=2 <<<'srun --exact --ntasks=1 --gres=gpu:1 variables GPUS_ON_NODE CPUS_ON_NODE'
}

step_streams_in_another_directory() {
    mkdir there
    echo line >given
    batch <<<'srun --chdir="$PWD/there" --input=given --output=copy cat; cat copy'
}

step_without_a_number_of_tasks() {
    batch --nodes=2 --ntasks-per-node=2 <<<'srun --nodelist=h2 echo task | wc -l; srun --ntasks-per-node=1 echo task | wc -l'
}

step_in_a_loop_over_lines() {
    seq 3 >given
    batch <<<'while read -r line; do srun sh -c "sleep 1; echo $line"; done <given'
}

step_variables_from_the_submitter() {
    SLURM_LABELIO=1 SLURM_MY_OFFSET=5 batch <<<'srun variables MY_OFFSET'
}

srun_variables_as_options() {
    SLURM_PARTITION=small SLURM_NTASKS=2 srun --export=NONE /usr/bin/printenv SLURMD_NODENAME
}

step_options_of_jobs() {
    batch <<'END'
srun --account=biology --partition=small --qos=normal --comment=c --wckey=k --nice=5 --priority=1 --mail-type=NONE \
    --mail-user=ada --licenses=solver --use-min-nodes variables JOB_PARTITION 2>&1
END
}

step_several_programs() {
    printf '0 echo zero\n1 echo one\n' >programs
    batch --ntasks=2 <<<'srun --multi-prog programs | sort'
}

step_signal_to_srun() {
    batch --ntasks=2 --nodes=2 <<'END'
srun sh -c 'trap "echo got it; exit" USR1; touch runs$SLURM_PROCID; while :; do sleep 0.1; done' &
until [ -e runs0 ] && [ -e runs1 ]; do sleep 0.1; done
kill -USR1 $!
wait
END
}

step_for_a_launcher() {
    batch <<<'srun --mpi=none --oversubscribe echo task 2>&1; srun --version | cut -d" " -f2'
}

step_test_only() {
    batch <<<'srun --test-only touch ran; echo "exit $?"; [ ! -e ran ]'
}

step_gpus_that_nodes_share_unevenly() {
    batch --nodes=2 --ntasks-per-node=1 --gres=gpu:2 <<'END'
for gpus in 2 3 4; do
    srun --gpus=$gpus printenv CUDA_VISIBLE_DEVICES | sort | xargs
done
END
}

step_gpus_that_the_script_has_chosen() {
    batch --nodes=1 --gres=gpu:2 <<'END'
CUDA_VISIBLE_DEVICES=1 srun printenv CUDA_VISIBLE_DEVICES
CUDA_VISIBLE_DEVICES= srun printenv CUDA_VISIBLE_DEVICES
srun env CUDA_VISIBLE_DEVICES=1 printenv CUDA_VISIBLE_DEVICES
END
}

step_with_exported_shell_options() {
    batch <<'END'
set -eu
export SHELLOPTS
srun bash -c 'false; echo went on' || echo "exit $?"
srun bash -c 'echo "<$missing>"' || echo failed
END
}

step_gpus_in_a_job_with_gpus_per_node() {
    batch --nodes=2 --ntasks-per-node=1 --gpus-per-node=2 <<<'srun --gpus=2 printenv CUDA_VISIBLE_DEVICES'
}

step_limits_and_umask_of_the_script() {
    batch --nodes=2 <<'END'
ulimit -Ss unlimited; ulimit -Sn 333; umask 027
srun bash -c 'echo $(ulimit -s) $(ulimit -n) $(umask)'
END
}

step_name_in_the_name_of_a_file() {
    batch --job-name=outer <<<'srun --job-name=inner --output=log-%x-%t true; ls log-*'
}

step_name_in_the_name_of_a_common_file() {
    batch --job-name=outer <<<'srun --job-name=inner --output=log-%x true; ls log-*'
}
