# Programs for tests/system/test_like_sshd.py, from the manuals of ssh, scp, sftp and rsync and from reports of their users.
# Each function below the line is one program. It starts in an empty directory, and the server's directories are empty.
# $H is the server. `ssh`, `sftp` and `rsync` share one connection; `own_ssh` and `scp` make their own.

ssh() { command ssh -F "$CONFIG" -oControlPath="$CONTROL" "$@"; }
sftp() { command sftp -F "$CONFIG" -oControlPath="$CONTROL" -b - "$@"; }
rsync() { command rsync -e "ssh -F $CONFIG -oControlPath=$CONTROL" "$@"; }
own_ssh() { command ssh -F "$CONFIG" "$@"; }
scp() { command scp -F "$CONFIG" "$@"; }
odd_files() {
    mkdir -p odd/empty
    for name in 'a b' "it's" '-n' '*' '$HOME' 'ü€' 'back\slash' '~' 'co:lon' $'latin\xe9'; do echo "$name" >"odd/$name"; done
}

# ---------------------------------------------------------------- programs

exit_codes() { for code in 0 1 127 255; do ssh $H "echo out; echo err >&2; exit $code"; echo $?; done; }
unknown_command() { ssh $H no-such-command 2>&1 | grep -o 'not found'; echo $PIPESTATUS; }
killed_command() { for name in TERM KILL; do ssh $H "kill -$name \$\$"; echo $?; done; }
words_are_joined() { ssh $H printf '%s-' 'a  b' "'c  d'" '$((1 + 1))' ü; }
command_that_is_not_utf8() { own_ssh $H $'echo caf\xe9' | od -c; }
script_on_input() { printf 'echo one\nexit 3\necho two\n' | ssh -T $H; }
binary_round_trip() { head -c 5000000 /dev/urandom >data; ssh $H cat <data | cmp - data; rm data; }
no_input() { echo kept | { ssh -n $H cat; cat; }; }
tar_pipe() { odd_files; tar c odd | ssh $H 'tar x -C ~'; }
remote_reader_leaves() { yes | ssh $H head -2; echo "${PIPESTATUS[@]}"; }
remote_pipe_closes() { ssh $H 'yes | head -1; echo $PIPESTATUS'; }
local_reader_leaves() { own_ssh $H 'seq 3000000 2>/dev/null || exit 9' | head -1; echo $PIPESTATUS; }
exit_code_after_the_reader_has_left() { ssh -n $H 'yes; exit 7' | head -1; echo $PIPESTATUS; }
input_is_closed_early() { yes | ssh $H 'exec <&-; seq 100000' | tail -1; }
output_is_closed_early() {
    mkfifo back
    # The command gets its answer after the end of its output, or after a warning.
    { exec ssh -F "$CONFIG" $H 'exec >&- 2>&-; read -t 120 word; echo $word >~/got' <back | { cat; echo ended; }; } 2>&1 |
        { read -r line; echo "$line" >&2; echo answer; cat >/dev/null; } >back
}
exit_code_after_the_output() { ssh $H 'exec >log 2>&1; head -c 100M /dev/zero | cksum; exit 3'; }
input_after_the_output() { seq 300000 | ssh $H 'exec >log 2>&1; cksum; head -c 100M /dev/zero | cksum'; }
late_output_of_the_background() { ssh $H '(while kill -0 $$ 2>/dev/null; do :; done; echo late) & exit 4'; }
left_in_the_background() { own_ssh $H 'touch ~/on; nohup sh -c "while [ -e ~/on ]; do sleep .1; done" >/dev/null 2>&1 &'; ssh $H 'rm ~/on'; }
signals_and_descriptors() { ssh $H 'grep -E "^Sig(Ign|Blk)" /proc/self/status | grep -o ".......$"; ls /proc/self/fd'; }
variables_of_the_client() { ssh -oSetEnv=LC_PAPER=C $H 'echo $LC_PAPER'; }
variables_of_a_login() { ssh $H 'echo ${SSH_CONNECTION:+connection} ${SSH_CLIENT:+client}'; }
startup_file() { ssh $H 'echo "echo read" >~/.bashrc'; ssh $H true; }
first_directory() { ssh $H '[ $PWD = ~ ]'; }
unknown_subsystem() { ssh -s $H nothing; }
terminal() { ssh -tt $H 'test -t 0 && echo terminal; echo err >&2; exit 5' </dev/null; }
terminal_has_all_output() { ssh -tt $H 'seq 50000' </dev/null | cksum; }
terminal_modes() {
    script -qec "stty erase ^H intr ^X -ixon iutf8; ssh -F $CONFIG -oControlPath=$CONTROL -qt $H stty -a" /dev/null < <(:) |
        grep -aoE ' erase = [^;]*|intr = [^;]*|-?ixon|-?iutf8'
}
compression() { own_ssh -C $H seq 100000 | cksum; }
agent_forwarding() { ssh-agent ssh -F "$CONFIG" -A $H 'echo ${SSH_AUTH_SOCK:+agent}'; }
x11_forwarding() { DISPLAY=:9 own_ssh -oXAuthLocation=/nothing -Y $H true; }
remote_forwarding() { own_ssh -R 7009:127.0.0.1:1 $H 'ss -Hltn sport 7009 | grep -c 127.0.0.1'; }
forwarding_to_nothing() { ssh -W 127.0.0.1:1 $H </dev/null 2>/dev/null; }
forwarding_with_a_half_close() {
    server='import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1], flush=True)
c = s.accept()[0]; c.sendall(c.makefile("rb").read() * 3); c.close()'
    ssh -n $H "$PYTHON -c '$server'" | { read -r port; seq 300000 | ssh -W 127.0.0.1:$port $H | cksum; }
}

scp_to_the_home() { echo text >f; scp f $H:'~/g'; ssh $H 'cat ~/g'; }
scp_to_the_home_itself() { echo text >f; scp f root@$H:'~'; ssh $H 'cat ~/f'; }
scp_from_the_home() { ssh $H 'echo other >log.txt; echo right >~/log.txt'; scp $H:'~/*.txt' .; }
scp_relative() { echo text >f; scp f $H:g; ssh $H cat g; }
scp_home_and_relative() { ssh $H 'echo 1 >~/a; echo 2 >b'; scp $H:'~/a' $H:b .; }
scp_on_a_shared_connection() { echo text >f; scp -oControlPath="$CONTROL" f $H:'~/g'; ssh $H 'cat ~/g'; }
scp_home_of_a_user() { scp $H:'~root/nothing' .; }
scp_with_a_uri() { echo text >f; scp f scp://$H/'~/g'; ssh $H 'cat ~/g'; }
scp_old_protocol() { echo text >f; scp -O -oControlPath="$CONTROL" f $H:'~/g'; ssh $H 'cat ~/g'; }
scp_odd_names() {
    odd_files; home=$(ssh $H 'echo ~')
    scp -oControlPath="$CONTROL" -r odd $H:$home/; scp -oControlPath="$CONTROL" -r $H:$home/odd back
}
scp_keeps_times_and_modes() {
    echo text >f; chmod 751 f; touch -d 2020-02-02 f; home=$(ssh $H 'echo ~')
    scp -oControlPath="$CONTROL" -p f $H:$home/; scp -oControlPath="$CONTROL" -p $H:$home/f g; stat -c '%a %Y' g
}
scp_errors() {
    echo text >f
    for words in "$H:/nothing ." "f $H:/nothing/f" "$H:/etc ." "f $H:/dev/full" "f $H:/etc/passwd/f"; do
        scp -oControlPath="$CONTROL" $words 2>&1 | grep -oiE 'no such file|not a regular file' | sort -u; echo $PIPESTATUS
    done
}

sftp_files() {
    echo text >f
    printf '%s\n' 'mkdir d' 'put f d/a' 'rename d/a d/b' 'ln d/b d/c' 'ln -s b d/l' 'chmod 600 d/b' 'cp d/b d/e' 'cd d' \
        'ls -1' 'get l' 'rm c' 'put -f f e' 'rename b e' | sftp $H
}
sftp_odd_names() { odd_files; printf '%s\n' 'put -R odd' 'get -R odd back' | sftp $H >/dev/null; }
sftp_resumes() {
    seq 50000 >f; head -c 1000 f >part; cp part g
    printf '%s\n' 'put part f' 'reput f' 'reget f g' | sftp $H >/dev/null
}
sftp_errors() {
    for line in 'get nothing' 'cd nothing' 'rm nothing' 'mkdir /etc' 'rmdir /etc/passwd/x' 'cd ~' 'ls ~/'; do
        echo "$line" | sftp $H >/dev/null 2>&1; echo $?
    done
}
sftp_long_listing() { ssh $H 'touch -d 2020-02-02 f'; echo 'ls -l' | sftp $H | tr -s ' ' | cut -d ' ' -f 1,3-; }
sftp_free_space() { echo df | sftp $H | grep -c Avail; }

rsync_to_the_home() { odd_files; ln -s 'a b' odd/link; rsync -a odd $H:'~/new dir'; rsync -a $H:'~/new dir/odd/' back; }
rsync_deletes() { mkdir d; touch d/a; ssh $H 'mkdir d; touch d/b'; rsync -az --delete d/ $H:d/; }
rsync_of_nothing() { rsync $H:/nothing . 2>/dev/null; }
