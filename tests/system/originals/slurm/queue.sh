# Programs for `squeue`, `sacct`, `scancel` and `scontrol`.

# Two jobs that differ in all that the commands can choose by: `a` runs on h2, and `b` is held.
_two_jobs() {
    submit --job-name=a --account=physics --partition=small --wrap 'sleep 300'
    a=$job
    submit --job-name=b --account=biology --hold --wrap true
    b=$job
    reaches "$a" RUNNING
}

squeue_default_table() {
    submit --job-name=a-long-name --hold --wrap true
    for option in --all --local --noconvert --long --start; do
        squeue "$option" | grep -v '[0-9]:[0-9][0-9]:[0-9]' | without_id
    done
}

squeue_filters() {
    _two_jobs
    for option in --account=physics --name=b,c --partition=small --qos=normal --qos=high --states=PD --states=running \
        --nodelist=h2 --nodelist=h1 --jobs="$b" --user="$USER" --users=nobody --me --clusters=chaos; do
        echo "${option%=$b}:" $(squeue --noheader --sort=j "$option" --format=%j | grep -v CLUSTER)
    done
    squeue -h --sort=-j -o %j
    SQUEUE_STATES=PD SQUEUE_FORMAT='%j %T' squeue -h
}

squeue_other_cluster() {
    submit --hold --wrap true
    squeue --clusters=other -h -o %j
    echo $(($? != 0))
}

squeue_fields() {
    submit --job-name=n --nodelist=h1 --cpus-per-task=2 --mem=100 --time=90 --gres=gpu:1 --account=physics --wrap 'sleep 300'
    reaches "$job" RUNNING
    for letter in j u P a k q t T l D C c m b N B r R E f W v n x y K d H I J z O X; do printf '%%%s|' $letter; done >form
    squeue --format="$(cat form)" | tr '|' '\n' | pr -2 -t -s=
    squeue -o '%.6j|%6j|%2T|'
    squeue --Format='name:5,state:.9,numcpus:|,partition'
    [ "$(squeue -h -o '%i %A %F %Z')" = "$job $job $job $PWD" ] && echo ids
}

squeue_memory() {
    submit --hold --mem=2G --wrap true
    squeue -h -o %m
    squeue -h -o %m --noconvert
}

squeue_fields_of_the_system() {
    submit --hold --wrap true
    squeue -h -o '%U %g %G %Q %p %o %h'
}

squeue_arrays() {
    submit --array=1-3,7 --hold --wrap true
    squeue -h -o '%i %K' | without_id
    squeue -h --array -o '%i %K' | without_id
}

squeue_ids_of_waiting_tasks() {
    submit --array=1-9:2%2 --hold --wrap true
    squeue -h -o %i | without_id
    squeue -h -j "${job}_3" -o %i | without_id
}

squeue_unknown_and_ended() {
    status squeue -h --jobs=999999
    submit --wrap true
    ended "$job"
    status squeue -h --jobs="$job" --states=all -o %T
    status squeue --states=nonsense
}

squeue_iterate() {
    submit --hold --job-name=n --wrap true
    stdbuf -oL squeue --iterate=1 -h -o %j | head -n 3
}

sacct_tables() {
    submit --job-name=a-rather-long-name --account=physics --wrap 'exit 3'
    ended "$job"
    accounted
    for option in --local --brief --parsable --parsable2 --noheader --allocations --duplicates --noconvert; do
        sacct --jobs="$job" "$option" | without_id | sed -E 's/^(JOB batch) +/\1 /'
    done
    sacct -j "$job" -P --delimiter=';' --fields=jobname,state
    sacct -j "$job" -XP --brief --format=jobname | head -n 1
    sacct -j "$job" -X --format='JobName%-5,State%12'
    SACCT_FORMAT=state sacct -j "$job" -X
    status sacct --format=nonsense
    sacct --helpformat | grep -cw JobName
}

sacct_fields() {
    submit --job-name=n --nodelist=h1 --cpus-per-task=2 --mem=2G --time=90 --account=physics --wrap true
    ended "$job"
    accounted
    fields=JobName,User,Partition,Account,QOS,Cluster,Timelimit,TimelimitRaw,NodeList,NNodes,AllocCPUS,AllocNodes,NCPUS
    sacct -j "$job" -XP -o $fields,ReqCPUS,ReqMem,ReqNodes,DerivedExitCode
    sacct -j "$job" -nXP -o ReqMem --units=M
    sacct -j "$job" -nXP -o ReqMem --noconvert
    sacct -j "$job" -nXP -o Submit,Start,End,Elapsed | tr 0-9 0
    [ "$(sacct -j "$job" -nXP -o JobIDRaw,WorkDir)" = "$job|$PWD" ] && echo ids
}

sacct_long() {
    submit --wrap true
    ended "$job"
    accounted
    sacct -j "$job" -P --long | head -n 1
}

sacct_steps() {
    batch <<<'srun true; srun false; true'
    accounted
    sacct -j "$job" -nP -o JobID,State | without_id
}

sacct_filters() {
    _two_jobs
    accounted
    for option in --accounts=physics --name=b --partition=small --qos=normal --state=R --nodelist=h2 --user="$USER" \
        --allusers --allclusters --clusters=chaos; do
        echo "$option:" $(sacct -nXP -j "$a,$b" "$option" -o JobName)
    done
    sacct -nXP --name=a --starttime=now-1hour --endtime=now -o JobID | grep -cx "$a"
    sacct -nXP --name=a --starttime=2020-01-01 --endtime=2020-01-02 -o JobID | wc -l
}

sacct_arrays() {
    submit --array=1-2 --wrap 'exit $SLURM_ARRAY_TASK_ID'
    ended "$job" | sort
    accounted
    sacct -nXP -j "$job" -o JobID,ExitCode | without_id | sort
    sacct -nP -j "${job}_2" -o JobID | without_id
}

scancel_filters() {
    for option in --account=physics --name=a --jobname=b --partition=small --state=PENDING --nodelist=h2 --qos=normal \
        --user="$USER" --me; do
        _two_jobs
        scancel "$option"
        echo "$option:" $(squeue -h -t PD,R -S j -o %j)
        scancel --quiet "$a" "$b"
    done
}

scancel_variables_as_options() {
    _two_jobs
    SCANCEL_STATE=PENDING scancel --me
    squeue -h -t PD,R -o %j
}

scancel_ids() {
    submit --array=1-5 --hold --wrap true
    scancel "${job}_1" "${job}_[3-4]"
    squeue -h -r -o %K
    status scancel --verbose "$job"
    status scancel "$job"
    status scancel 999999
    status scancel --quiet 999999
    status scancel
    status scancel nonsense
}

scancel_other_cluster() {
    submit --hold --wrap true
    scancel --clusters=other "$job"
    squeue -h -o %T
}

scancel_signals() {
    cat >job.sh <<'END'
#!/bin/bash
trap 'echo script >>got' USR1
srun sh -c 'trap "echo step >>got" USR1; touch runs; while :; do sleep 0.1; done' &
while :; do sleep 0.1; done
END
    submit job.sh
    eventually test -e runs
    scancel --signal=USR1 "$job"
    eventually grep -qs step got
    scancel --signal=USR1 --batch "$job"
    eventually grep -q script got
    cat got
    : >got
    scancel --signal=USR1 --full "$job"
    eventually grep -q script got
    eventually grep -q step got
    scancel "$job"
    ended "$job"
}

scancel_signal_below_a_wrapper() {
    cat >job.sh <<'END'
#!/bin/bash
echo 'trap "touch got" USR1; touch runs; until [ -e end ]; do sleep 0.1; done' >program.sh
srun sh -c 'trap "touch signalled" USR1; sh program.sh & wait; wait'
END
    submit job.sh
    eventually test -e runs
    scancel --signal=USR1 "$job"
    eventually test -e signalled
    touch end
    ended "$job"
    status test -e got
    [ -n "$SLURM_CONF" ] || depalmactl logs --stderr "$job" >&2
}

scancel_term() {
    submit --wrap 'srun sh -c "touch runs; sleep 300"; true'
    eventually test -e runs
    scancel --signal=TERM "$job"
    ended "$job"
}

scancel_step() {
    submit --wrap 'srun sh -c "touch runs; sleep 300"; sleep 300'
    eventually test -e runs
    status scancel "$job.0"
}

scontrol_hostnames() {
    scontrol show hostnames 'n[08-10],a,b[1,3]'
    status env -u SLURM_JOB_NODELIST scontrol show hostnames | wc -l
}

scontrol_show_job() {
    submit --job-name=n --nodelist=h1 --time=90 --cpus-per-task=2 --mem=100 --account=physics --wrap 'sleep 300'
    reaches "$job" RUNNING
    keys='JobName|Account|QOS|JobState|Reason|Dependency|Restarts|ExitCode|TimeLimit|Partition|NodeList|NumNodes|NumCPUs|MinMemoryNode'
    scontrol --all show job "$job" | tr ' ' '\n' | grep -E "^($keys)="
    scontrol --oneliner --quiet show jobid="$job" | wc -l
    status scontrol show job 999999
    scontrol show config | grep ^ClusterName
}

scontrol_files_of_a_job() {
    submit --hold --output=log --wrap true
    scontrol --details show job "$job" | grep -o 'StdOut=.*' | sed "s|$PWD||"
}

scontrol_hold_and_suspend() {
    submit --begin=now+1hour --wrap true
    status scontrol hold "$job"
    squeue -h -j "$job" -o '%T %r' | sed 's/Admin$\|User$//'
    submit --wrap 'sleep 300'
    reaches "$job" RUNNING
    status scontrol suspend "$job"
    reaches "$job" SUSPENDED
    status scontrol resume "$job"
    reaches "$job" RUNNING
    status scontrol hold 999999
}

scontrol_requeue_of_a_completed_job() {
    submit --wrap true
    ended "$job"
    status scontrol requeue "$job"
}

scontrol_update() {
    submit --hold --wrap true
    status scontrol update JobId="$job" TimeLimit=5
}

sinfo_choices() {
    is_idle() { [ "$(sinfo -h -o %t | sort -u)" = idle ]; }
    eventually is_idle
    for option in --all --local --noconvert --exact --responding --dead --partition=small --nodes=h1 --states=idle \
        --states=down --clusters=chaos; do
        echo "$option:" $(sinfo --Node --noheader --sort=N,R --format='%N,%R,%c,%t' "$option" | grep -v CLUSTER)
    done
    sinfo --list-reasons
    sinfo --summarize | head -n 1 | xargs
    sinfo --long | sed -n 2p | xargs
    sinfo -h -n h1 -p all --Format=nodehost:5,cpus
}

sacctmgr_accounts() {
    for option in --parsable --parsable2 --noheader; do
        sacctmgr "$option" --immediate --quiet list account physics format=account%12
    done
    sacctmgr -nP --associations show user "$USER" format=account | grep -v root | sort
}

sshare_accounts() {
    for option in --parsable --parsable2 '--parsable2 --all' '--parsable2 --clusters=chaos'; do
        sshare --Users --noheader --users="$USER" --accounts=physics --format=account,user $option | grep -v CLUSTER
    done
}

commands_versions() {
    for command in sbatch srun squeue sacct scancel scontrol; do
        (set -u; export SHELLOPTS; "$command" --version) | cut -d' ' -f2
        "$command" --help | grep -ci "usage\|$command \[<OPTION"| sed 's/[1-9][0-9]*/some/'
    done
}

squeue_formats_of_variables_and_options() {
    submit --hold --job-name=n --wrap true
    for option in --noheader --long --start --format=%T --Format=state; do
        for formats in SQUEUE_FORMAT=%j SQUEUE_FORMAT2=name 'SQUEUE_FORMAT=%t SQUEUE_FORMAT2=name'; do
            env $formats squeue --noheader "$option" | awk '{ print (NF > 1 ? NF " columns" : $1) }'
        done | xargs echo "$option:"
    done
}

sacct_states_without_a_time() {
    submit --job-name=early --wrap false
    ended "$job"
    submit --job-name=runs --wrap 'sleep 300'
    reaches "$job" RUNNING
    accounted
    for times in '' --starttime=now-1hour '--starttime=now-1hour --endtime=now'; do
        echo "$times:" $(sacct -nXP --name=early,runs --state=FAILED,RUNNING $times -o JobName)
    done
}

scancel_empty_account() {
    submit --hold --wrap true
    scancel --me --account=
    squeue -h -o %T
}

squeue_name_in_capitals() {
    submit --hold --job-name=train --wrap true
    squeue -h --name=TRAIN -o %j
    long=$(printf 'x%.0s' {1..150})
    for name in 'fit[1]' "$long" "$long-2"; do submit --hold "--job-name=$name" --wrap true; done
    for name in 'FIT[1]' "${long^^}"; do squeue -h "--name=$name" -o %T; done
}

squeue_empty_account() {
    submit --hold --wrap true
    squeue -h --account= -o %T
}

sacct_name_in_capitals() {
    submit '--job-name=Fit-1*' --wrap true
    ended "$job"
    accounted
    sacct -nXP '--name=fIT-1*' -o JobName
    sacct -nXP '--name=other,fIT-1*' -o JobName
    sacct -nXP '--name=fit*' -o JobName
}

scancel_name_in_capitals() {
    submit --hold --job-name=train --wrap true
    scancel --name=TRAIN
    squeue -h -o %j
}

scancel_name_with_a_comma() {
    for name in lr=1,seed=1 lr=1,seed=2 lr=2,seed=1 lr=1; do submit --hold --job-name=$name --wrap true; done
    for name in lr=1,seed=1 lr=1,seed=1 lr=1; do
        scancel --name=$name
        echo $(squeue -h --sort=i -o %j)
    done
}

scancel_lists() {
    for name in one two three; do submit --hold --job-name=$name --wrap true; done
    scancel --name=one,two
    squeue -h --sort=i -o %j
}

scancel_me_beside_a_user() {
    submit --hold --wrap true
    for options in '--me --user=nobody' '--me --user=' '--user=nobody --me'; do
        echo "$options:" $(squeue -h -o %T) $(scancel $options) $(squeue -h -o %T)
    done
}

scancel_account_in_capitals() {
    submit --hold --account=physics --wrap true
    squeue -h --account=PHYSICS --qos=NORMAL -o %T
    scancel --account=PHYSICS --qos=NORMAL
    squeue -h -o %T
}

squeue_name_with_a_comma() {
    for name in a,b a,c a; do submit --hold --job-name=$name --wrap true; done
    squeue -h --name=a,b --sort=i -o %j
}

scancel_one_of_several_partitions() {
    submit --hold --partition=all,small --wrap true
    scancel --partition=small
    squeue -h -o %T
}

scancel_partition_that_is_not_used() {
    submit --hold --partition=small,all --wrap true
    scancel --partition=all
    squeue -h -o %T
}

scancel_numeric_user() {
    submit --hold --wrap true
    scancel --user=65534
    squeue -h --user=$UID -o %T
    scancel --user=$UID
    squeue -h -o %T
}

scancel_later_option_counts() {
    for name in a b; do submit --hold --job-name=$name --wrap true; done
    scancel --user=nobody --me --user=nobody
    scancel --jobname=a --name=b
    squeue -h --users=nobody --me -o %j
}

sacct_all_users_beside_a_user() {
    submit --job-name=of-all --wrap true
    ended "$job"
    accounted
    echo first $(sacct -nXP --name=of-all --allusers --user=nobody -o JobName)
    echo last $(sacct -nXP --name=of-all --user=nobody --allusers -o JobName)
}

sacct_format_beside_fields() {
    batch --job-name=mixed --partition=small,all <<<'variables JOB_PARTITION'
    accounted
    sacct -XP -j "$job" --format=jobname --fields=state --format=partition
}

scancel_unknown_user() {
    scancel --user=4242
    echo $?
}

scontrol_path_of_the_script() {
    mkdir sub
    echo near >sub/settings
    echo far >settings
    cat >sub/job.sh <<'END'
#!/bin/bash
cat "$(dirname "$(scontrol show job "$SLURM_JOB_ID" | awk -F'[= ]+' '/Command=/ {print $3}')")/settings"
END
    for words in 'sub/job.sh one two/three' "--chdir=/ $PWD/sub/job.sh" '--array=3 sub/job.sh'; do
        submit --output="$PWD/out" $words
        ended "$job"
        cat out
        { scontrol show job "$job" | grep Command=; squeue -h -t all -j "$job" -o %o; } | sed "s|$PWD|HERE|"
    done
}

squeue_other_forms_of_a_command() {
    echo '#!/bin/sh' >job.sh
    for word in ./job.sh --wrap=true; do
        submit --hold "$word"
        squeue -h -j "$job" -o %o | sed "s|$PWD|HERE|"
    done
}
