#!/bin/bash
# Stores WAL and base backups with Barman (https://pgbarman.org) on a separate host. All backups are full backups. The
# database hosts need barman-cli and jq. It needs Barman 3.4 or later.
#
# On the Barman host, configure each group as a server with the name that Matriarch gives the group, and with:
#   archiver = on
#   conninfo = host=db-1,db-2 target_session_attrs=read-write ...
# This conninfo finds the current primary. Set streaming_conninfo in the same way. The postgres account on the database
# hosts and the barman account on the Barman host need passwordless SSH access to each other.
set -euo pipefail

readonly host=${BARMAN_HOST:-backup} # the Barman host
readonly client=${BARMAN_CLIENT:-$(hostname -f)} # the name by which Barman reaches this host
readonly name=$MATRIARCH_NAME
readonly missing=44 differs=45 checksums=46

die() { echo "$*" >&2; exit 1; }

remote() { ssh -n -o BatchMode=yes "barman@$host" "$@"; }

# Runs a Barman command that connects to the primary. Without a timeout, a lost host in conninfo would block it.
on_primary() { remote LC_ALL=C PGCONNECT_TIMEOUT=5 "PGOPTIONS=$(printf %q "${PGOPTIONS:-}")" barman "$@"; }

# Prints Barman's description of each complete backup, one JSON object per line.
describe_backups() {
  remote "ids=\$(barman list-backups --minimal $name) || exit;" \
    "for id in \$ids; do barman -f json show-backup $name \$id && echo || exit; done" |
    jq -c '.[] | objects | select(.status == "DONE" or .status == "WAITING_FOR_WALS")' | sort
}

# Prints Barman's settings with the given names, quoted for the remote shell. Barman would also ask the primary for its
# status. The invalid timeout makes that fail at once, so that the repository works without any database host.
setting() {
  remote PGCONNECT_TIMEOUT=none barman -f json show-servers "$name" |
    jq -er --arg name "$name" '[.[$name][$ARGS.positional[]] | strings] | select(length > 0) | @sh' --args "$@"
}

# Barman cannot distinguish an unmounted disk from an empty one, so prepare creates a marker file.
prepare() {
  local dir
  dir=$(setting backup_directory)
  remote "mkdir -p $dir && touch $dir/matriarch"
}

# Barman does not find a WAL file in a directory that it cannot enter, so this also checks the directories for NAME.
check_repository() { # [NAME]
  local file=${1:-} dirs status=0
  dirs=$(setting backup_directory incoming_wals_directory wals_directory) ||
    die "could not read Barman's settings for $name"
  remote "set -- $dirs; test -e \"\$1/matriarch\" || exit;" \
    "for dir in \"\$2\" \"\$3\" \"\$3/${file:0:16}\"; do [ ! -d \"\$dir\" ] || cd \"\$dir\" || exit 3; done" ||
    status=$?
  [ $status != 3 ] || die "could not read Barman's WAL directories for $name: check their permissions"
  [ $status = 0 ] ||
    die "could not find the marker file in Barman's directory for $name: check that the directory is mounted"
}

push() { # NAME PATH
  local status=0
  [ "${2##*/}" = "$1" ] || die "cannot archive $2 as $1: Barman stores a file under its own name"
  # Barman accepts a duplicate with different content and only later moves it away, so compare the files first.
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
  local message
  if message=$(remote barman get-wal "$name" "$1" 2>&1 >"$2"); then return; fi
  [[ $message == *'not found in server'* ]] || die "$message"
  check_repository "$1"
  exit $missing
}

create() { # full|incremental
  # Barman needs one archived WAL file before the first backup. Its default of 30 seconds is too short for a backlog.
  on_primary switch-wal --force --archive --archive-timeout 3600 "$name" >&2
  output=$(mktemp)
  trap 'rm -f "$output"' EXIT
  # Only backup_method = postgres verifies checksums: Barman then repeats the messages of pg_basebackup.
  if ! on_primary backup --wait --immediate-checkpoint "$name" 2>&1 | tee "$output" >&2; then
    grep -q 'checksum error occurred' "$output" || exit 1
    grep -m 5 'WARNING: .*checksum' "$output" >&2 || true # Matriarch shows the last lines, so list the files last.
    exit $checksums
  fi
  # With backup_method = rsync, a backup has no manifest for verify yet. Otherwise this fails, and changes nothing.
  remote barman generate-manifest "$name" latest >/dev/null 2>&1 || true
}

# Barman's own retention_policy must be unset: it would count backups that cannot be restored.
expire() { # LABEL
  check_repository
  remote barman delete "$name" "$1" >&2
}

list() {
  check_repository
  describe_backups | jq -c '.base_backup_information as $b | {label: .backup_id, full: true,
    began: ($b.begin_time | sub(" "; "T")), ended: ($b.end_time | sub(" "; "T")),
    start: $b.begin_lsn, stop: $b.end_lsn, timeline: $b.timeline,
    size: (.cluster_size_bytes // $b.backup_size_bytes // $b.disk_usage_bytes),
    stored: ($b.backup_size_bytes // $b.disk_usage_bytes)}'
}

# Lists the files, because Barman's catalog omits segments that have just arrived and still includes deleted ones.
# Segments move from the first directory to the second, so the directories are read in that order.
segments() {
  local dirs
  check_repository
  dirs=$(setting incoming_wals_directory wals_directory)
  remote "find $dirs -ignore_readdir_race -type f" |
    sed -n 's/.*\/\([0-9A-F]\{24\}\)$/\1/p'
}

verify() {
  local id ids message wals catalog unchecked=''
  local damage='checksum mismatch|in the manifest|could not parse backup manifest'
  check_repository
  # Barman stores no checksums of WAL files, but its catalog has their sizes.
  wals=$(setting wals_directory)
  catalog=$(setting xlogdb_directory wals_directory) # The catalog's name and place depend on Barman's version.
  remote "find $catalog -maxdepth 1 -name '*xlog.db' -exec cat {} + && find $wals -type f -printf '%f %s\n'" |
    awk 'NF > 2 { size[$1] = $2 }
      NF == 2 && $1 in size && size[$1] != $2 { print $1 " has " $2 " bytes instead of " size[$1] }'
  ids=$(describe_backups | jq -r .backup_id)
  for id in $ids; do
    message=$(remote LC_ALL=C barman verify-backup "$name" "$id" 2>&1) && continue
    if grep -Eq '"base\.tar[.a-z0-9]*" is present on disk' <<<"$message"; then # All its files would seem missing.
      unchecked+=" $id"
      echo "backup $id is compressed: to check it, Barman needs pg_verifybackup of PostgreSQL 18 or later" >&2
    elif grep -Eq "$damage" <<<"$message"; then
      echo "backup $id: $(grep -E -m 5 "$damage" <<<"$message" | tr '\n' ' ')"
    else
      unchecked+=" $id"
      echo "$message" >&2
    fi
  done
  [ -z "$unchecked" ] || die "could not check these backups:$unchecked"
}

create_empty_dir() { # DIR
  mkdir -p "$1"
  chmod 700 "$1"
  [ -z "$(ls -A "$1")" ] || die "$1 is not empty"
}

tablespaces() { # LABEL
  local backup
  backup=$(describe_backups | jq -c --arg id "$1" 'select(.backup_id == $id)')
  [ -n "$backup" ] || die "backup $1 does not exist"
  jq -r '.tablespaces[]? | "\(.oid)=\(.location)"' <<<"$backup"
}

restore() { # LABEL DIR
  local backup spaces=() oid space path file
  backup=$(describe_backups | jq -c --arg id "$1" 'select(.backup_id == $id)')
  [ -n "$backup" ] || die "backup $1 does not exist"
  create_empty_dir "$2"
  while IFS=$'\t' read -r oid space path; do
    path=$(sed -n "s/^$oid=//p" <<<"$MATRIARCH_TABLESPACES" | grep . || echo "$path")
    create_empty_dir "$path"
    spaces+=(--tablespace "$(printf %q "$space:$path")")
  done < <(jq -r '.tablespaces[]? | [.oid, .name, .location] | @tsv' <<<"$backup")
  remote barman recover --remote-ssh-command "'ssh postgres@$client'" "${spaces[@]}" \
    "$name" "$1" "$(printf %q "$2")" >&2
  # Undo Barman's configuration changes and remove the WAL. Matriarch writes its own settings and fetches WAL itself.
  for file in "$2"/*.origin; do
    [ ! -e "$file" ] || mv "$file" "${file%.origin}"
  done
  find "$2/pg_wal" -type f -delete
  if [ -n "$MATRIARCH_WAL_DIR" ]; then
    create_empty_dir "$MATRIARCH_WAL_DIR"
    rm -r "$2/pg_wal"
    ln -s "$MATRIARCH_WAL_DIR" "$2/pg_wal"
  fi
}

case ${1:-} in
  prepare | push | get | create | expire | list | segments | verify | tablespaces | restore) "$@" ;;
  *) die "usage: $0 prepare | push NAME PATH | get NAME PATH | create full|incremental | expire LABEL |" \
    "list | segments | verify | tablespaces LABEL | restore LABEL DIR" ;;
esac
