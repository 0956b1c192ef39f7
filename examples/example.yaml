# A cluster of three masters and four workstations. Every key is explained in docs/configuration.md;
# `depalmactl config check examples/example.yaml` checks the file without starting anything.
#
#   depalmactl cluster init -f example.yaml      # makes the directory of secrets, once
#   depalmactl cluster up -f example.yaml        # installs and starts everything over ssh; again: changes what has changed
#   depalmactl cluster status -f example.yaml
#   depalmactl cluster down -f example.yaml
cluster: lab

masters: # 1, 3 or 5; three survive the loss of any one
  - {id: m1, host: 10.0.0.1, port: 7070, raft_port: 7071, dir: ~/.local/state/depalma/m1}
  - {id: m2, host: 10.0.0.2, port: 7070, raft_port: 7071, dir: ~/.local/state/depalma/m2}
  # `host` is the address that everybody connects to; `ssh` how `ssh` reaches the machine, where that is something else:
  # user@name, or an alias of your ~/.ssh/config.
  - {id: m3, host: 10.0.0.3, port: 7070, raft_port: 7071, dir: ~/.local/state/depalma/m3, ssh: ops@10.0.0.3}

hosts:
  # Beside a master, the agent needs an account of its own, so that tasks cannot reach the master's keys.
  - {name: ada, host: 10.0.0.1, ssh: agent@10.0.0.1, groups: [office], priority: 10}
  - name: bob # works at it: tasks run at night, and make way whenever bob comes back
    host: 10.0.0.2
    ssh: agent@10.0.0.2
    groups: [office]
    owner: {idle_s: 900, hours: "mon-fri 18:00-08:00, sat-sun"}
  - {name: cleo, host: 10.0.0.11, slots: 8, groups: [render], labels: {os: debian}, priority: 20, gpus: 1}
  - {name: dan, host: 10.0.0.12, slots: 8, groups: [render], labels: {os: debian}, priority: 20, gpus: 1}

secrets: ./secrets # made by: depalmactl cluster init -f example.yaml

settings:
  lease_s: 10 # an agent that hears no leader for so long kills its tasks
  election_s: [0.3, 0.6]
