#!/bin/bash
# Keeps WAL and base backups by Barman (https://pgbarman.org), on a host of its own. Needs barman-cli and jq here. All backups are full ones.
# Tried with Barman 3.4 of Debian 12 and backup_method = postgres.
#
# On Barman's host each group is a server with the name that Matriarch gives it, with
#   archiver = on
#   conninfo = host=db-1,db-2 target_session_attrs=read-write ...    the primary, wherever it is; streaming_conninfo alike
# PostgreSQL's account here and Barman's account there log in to each other by ssh, without a password.
set -euo pipefail

readonly host=${BARMAN_HOST:-backup} # of Barman
readonly here=${BARMAN_CLIENT:-$(hostname -f)} # as Barman reaches it
readonly name=$MATRIARCH_NAME
readonly missing=44 differs=45 checksums=46

fault() { echo "$*" >&2; exit 1; }

remote() { ssh -o BatchMode=yes "barman@$host" "$@"; }

# Prints what Barman knows of each whole backup, a line each.
described() {
  remote "ids=\$(barman list-backups --minimal $name) || exit; for id in \$ids; do barman -f json show-backup $name \$id && echo || exit; done" |
    jq -c '.[] | select(.status == "DONE" or .status == "WAITING_FOR_WALS")' | sort
}

# Prints a setting of the group on Barman's host, quoted for the shell there.
setting() { remote barman -f json show-servers "$name" | jq -er ".[].$1 | @sh"; }

# Barman takes a disk that is not mounted for one without files, so prepare leaves a mark there.
prepare() {
  local dir
  dir=$(setting backup_directory)
  remote "mkdir -p $dir && touch $dir/matriarch"
}

ready() { remote "test -e $(setting backup_directory)/matriarch" || fault "Barman's folder of $name is not the one that was prepared: is it mounted?"; }

push() { # NAME PATH
  local status=0
  [ "${2##*/}" = "$1" ] || fault "Barman stores a file under the name that it has: $2"
  # Barman takes what has other content, too, and puts it aside later.
  stored=$(mktemp)
  trap 'rm -f "$stored"' EXIT
  (get "$1" "$stored") || status=$?
  case $status in
    0) cmp -s "$stored" "$2" || exit $(($? == 1 ? differs : 1)) ;;
    "$missing") barman-wal-archive "$host" "$name" "$2" ;;
    *) exit 1 ;;
  esac
}

get() { # NAME PATH
  local why
  if why=$(remote barman get-wal "$name" "$1" 2>&1 >"$2"); then return; fi
  [[ $why == *'not found in server'* ]] || fault "$why"
  ready
  exit $missing
}

create() { # full|incremental
  remote barman switch-wal --force --archive "$name" >&2 # without one WAL file it makes no first backup
  output=$(mktemp)
  trap 'rm -f "$output"' EXIT
  # Only backup_method = postgres verifies checksums: Barman then repeats the messages of pg_basebackup.
  if ! remote LC_ALL=C barman backup --wait --immediate-checkpoint "$name" 2>&1 | tee "$output" >&2; then
    grep -q 'checksum error occurred' "$output" || exit 1
    grep -m 5 'WARNING: .*checksum' "$output" >&2 || true # Matriarch shows the last lines, and these name the files.
    exit $checksums
  fi
}

# Barman's own retention_policy must be unset: it would count backups that cannot be restored.
expire() { # LABEL
  ready
  remote barman delete "$name" "$1" >&2
}

list() {
  ready
  described | jq -c '.base_backup_information as $b | {label: .backup_id, full: true, began: ($b.begin_time | sub(" "; "T")), ended: ($b.end_time | sub(" "; "T")),
    start: $b.begin_lsn, stop: $b.end_lsn, timeline: $b.timeline, size: $b.disk_usage_bytes, stored: $b.disk_usage_bytes}'
}

# By the files: Barman's catalog lacks those that have just come, and still has those that were deleted. They move from the first folder to the second.
segments() {
  ready
  remote "find $(setting incoming_wals_directory) $(setting wals_directory) -ignore_readdir_race -type f" | sed -n 's/.*\/\([0-9A-F]\{24\}\)$/\1/p'
}

verify() {
  local id why wals
  ready
  # Barman keeps no checksums of WAL, but its catalog has the sizes.
  wals=$(setting wals_directory)
  remote "cat $wals/xlog.db && find $wals -type f -printf '%f %s\n'" |
    awk 'NF > 2 { size[$1] = $2 } NF == 2 && $1 in size && size[$1] != $2 { print $1 " has " $2 " bytes instead of " size[$1] }'
  while read -r id; do
    why=$(remote barman verify-backup "$name" "$id" 2>&1) || echo "backup $id: $(grep ERROR <<<"$why" | tr '\n' ' ')"
  done < <(described | jq -r .backup_id)
}

empty() { # DIR: makes it; it has to have nothing in it
  mkdir -p "$1"
  chmod 700 "$1"
  [ -z "$(ls -A "$1")" ] || fault "$1 is not empty"
}

tablespaces() { # LABEL
  local backup
  backup=$(described | jq -c --arg id "$1" 'select(.backup_id == $id)')
  [ -n "$backup" ] || fault "there is no backup $1"
  jq -r '.tablespaces[]? | "\(.oid)=\(.location)"' <<<"$backup"
}

restore() { # LABEL DIR
  local backup spaces=() oid space path file
  backup=$(described | jq -c --arg id "$1" 'select(.backup_id == $id)')
  [ -n "$backup" ] || fault "there is no backup $1"
  empty "$2"
  while IFS=$'\t' read -r oid space path; do
    path=$(sed -n "s/^$oid=//p" <<<"$MATRIARCH_TABLESPACES" | grep . || echo "$path")
    empty "$path"
    spaces+=(--tablespace "$(printf %q "$space:$path")")
  done < <(jq -r '.tablespaces[]? | [.oid, .name, .location] | @tsv' <<<"$backup")
  remote barman recover --remote-ssh-command "'ssh postgres@$here'" "${spaces[@]}" "$name" "$1" "$(printf %q "$2")" >&2
  # Matriarch has its own settings, and fetches the WAL that it needs.
  for file in "$2"/*.origin; do
    [ ! -e "$file" ] || mv "$file" "${file%.origin}"
  done
  find "$2/pg_wal" -type f -delete
  if [ -n "$MATRIARCH_WAL_DIR" ]; then
    empty "$MATRIARCH_WAL_DIR"
    rm -r "$2/pg_wal"
    ln -s "$MATRIARCH_WAL_DIR" "$2/pg_wal"
  fi
}

case ${1:-} in
  prepare | push | get | create | expire | list | segments | verify | tablespaces | restore) "$@" ;;
  *) fault "usage: $0 prepare | push NAME PATH | get NAME PATH | create full|incremental | expire LABEL |" \
    "list | segments | verify | tablespaces LABEL | restore LABEL DIR" ;;
esac
