# shellcheck shell=bash
# The cluster of cluster.py, for shell scripts. Call `stop_cluster` before you remove its directory.

harness_path=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
cluster_pid=

# Takes the arguments of __main__.py, and exports CAIRN_MASTER.
start_cluster() { # PROGRAMS DIR dev [--mount DIR] | PROGRAMS DIR daemons RACK... [--master-tuning JSON]
  local greeting
  exec {greeting}< <(PYTHONPATH=$harness_path exec setpriv --pdeathsig TERM python3 -m suites.harness "$@")
  cluster_pid=$!
  read -r -u "$greeting" CAIRN_MASTER || return
  exec {greeting}<&-
  export CAIRN_MASTER
}

# Fails if `cairn dev` does not shut down cleanly.
stop_cluster() {
  local pid=$cluster_pid
  cluster_pid=
  [ -z "$pid" ] || { kill "$pid" && wait "$pid"; }
}
