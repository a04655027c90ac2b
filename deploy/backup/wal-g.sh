#!/bin/bash
# Keeps WAL and base backups by WAL-G (https://github.com/wal-g/wal-g). Needs jq.
# Tried with WAL-G 3.0.9 and a folder.
#
# /etc/wal-g/env has WAL-G's settings, with a place of its own for each group, for instance WALG_S3_PREFIX=s3://bucket/$MATRIARCH_NAME
# If wal_segment_size is not 16 MB, set WALG_PG_WAL_SIZE there.
#
# A backup succeeds even if pages have wrong checksums. backup-push --verify would only log such pages, and also
# reports intact pages that PostgreSQL is writing at that moment. 'matriarch backup test' verifies the checksums.
set -euo pipefail
readonly missing=44 differs=45

set -a
# shellcheck source=/dev/null
. "${WALG_ENV:-/etc/wal-g/env}"
set +a
export PGHOST=$MATRIARCH_SOCKET_DIR PGPORT=$MATRIARCH_PORT PGUSER=$MATRIARCH_USER PGDATABASE=postgres PGDATA=$MATRIARCH_DATA_DIR

fault() { echo "$*" >&2; exit 1; }

# WAL-G takes a folder that is not mounted, or the wrong bucket, for one without files.
readonly mark=matriarch
ready() { wal-g st cat $mark >/dev/null || fault "the repository is not the one that was prepared: is it mounted, is the prefix right?"; }

prepare() {
  local file
  if wal-g st cat $mark >/dev/null 2>&1; then return; fi
  file=$(mktemp)
  echo "$MATRIARCH_NAME" >"$file"
  wal-g st put --no-compress --no-encrypt "$file" $mark
  rm "$file"
}

push() { # NAME PATH
  local stored status=0
  [ "${2##*/}" = "$1" ] || fault "WAL-G stores a file under the name that it has: $2"
  ready
  # With more uploads at once it would push other files as well.
  if WALG_PREVENT_WAL_OVERWRITE=true WALG_UPLOAD_CONCURRENCY=1 wal-g wal-push "$2"; then return; fi
  stored=$(mktemp -d)
  if (get "$1" "$stored/$1"); then cmp -s "$stored/$1" "$2" || status=$?; fi
  rm -r "$stored"
  [ $status != 1 ] || exit $differs
  fault "WAL-G did not store $2"
}

get() { # NAME PATH
  local status=0
  rm -f "$2" # WAL-G replaces no file
  WALG_DOWNLOAD_CONCURRENCY=1 wal-g wal-fetch "$1" "$2" || status=$? # with more it would fetch others ahead
  [ $status != 74 ] || { ready; exit $missing; }
  return $status
}

# Incremental ones are made as far as WALG_DELTA_MAX_STEPS allows. PostgreSQL has archived what a backup needs when WAL-G ends.
create() { # full|incremental
  ready
  if [ "$1" = full ]; then set -- --full; else set --; fi
  wal-g backup-push "$@" "$MATRIARCH_DATA_DIR"
}

expire() { # LABEL
  ready
  wal-g delete target "$1" --confirm
  wal-g delete garbage ARCHIVES --confirm
}

list() {
  local name began ended start stop size stored full
  local -A sizes=()
  ready
  wal-g backup-list --detail --json | jq -r '.[]? | [.backup_name, .start_time, .finish_time, .start_lsn, .finish_lsn, .uncompressed_size, .compressed_size] | @tsv' | sort |
    while IFS=$'\t' read -r name began ended start stop size stored; do
      # The name comes from the repository, and bash evaluates a part of it as arithmetic.
      [[ $name =~ ^base_[0-9A-F]{24}[A-Za-z0-9_]*$ ]] || fault "invalid backup name: $name"
      case $name in *_D_*) full=false ;; *) full=true ;; esac
      # WAL-G counts only the changes of an incremental backup. The data takes at most as much as the whole chain.
      $full || size=$((size + ${sizes[${name##*_D_}]:-0}))
      sizes[${name:5:24}]=$size
      printf '{"label":"%s","full":%s,"began":"%s","ended":"%s","start":"%X/%X","stop":"%X/%X","timeline":%d,"size":%s,"stored":%s}\n' \
        "$name" $full "$began" "$ended" $((start >> 32)) $((start & 0xffffffff)) $((stop >> 32)) $((stop & 0xffffffff)) "$((16#${name:5:8}))" "$size" "$stored"
    done
}

segments() {
  ready
  wal-g st ls wal_005/ | sed -n '/partial/d; s/.*[^0-9A-F]\([0-9A-F]\{24\}\)\(\.[a-z0-9]*\)\{0,1\} *$/\1/p'
}

# WAL-G has no command for it: each file is unpacked, and each part that a backup names.
verify() {
  local name parts files file
  ready
  files=$(wal-g st ls -r | awk '$1 == "obj" && $NF ~ /\.(lz4|lzma|zst|br)$/ { print $NF }')
  while read -r name; do
    file=basebackups_005/$name/files_metadata.json
    parts=$(wal-g st cat "$file" | jq -r --arg in "${file%/*}/tar_partitions/" '.TarFileSets // {} | $in + keys[]') || echo "$file cannot be read"
    files+=$'\n'$parts
  done < <(list | jq -r .label)
  while read -r file; do
    wal-g st cat --decrypt --decompress "$file" >/dev/null 2>&1 </dev/null || echo "$file cannot be read"
  done < <(sort -u <<<"$files" | grep .)
}

empty() { # DIR: makes it; it has to have nothing in it
  mkdir -p "$1"
  chmod 700 "$1"
  [ -z "$(ls -A "$1")" ] || fault "$1 is not empty"
}

tablespaces() { # LABEL
  ready
  wal-g st cat "basebackups_005/$1_backup_stop_sentinel.json" | jq -r '(.Spec // {}) as $s | $s.tablespaces[]? | "\(.)=\($s[.].loc)"'
}

restore() { # LABEL DIR
  local spec path
  ready
  empty "$2"
  spec=$(mktemp)
  # Where its tablespaces were, and where they go.
  wal-g st cat "basebackups_005/$1_backup_stop_sentinel.json" |
    jq --arg dir "$2" --arg moved "$MATRIARCH_TABLESPACES" '
      ([$moved | split("\n")[] | select(. != "") | capture("^(?<key>[0-9]+)=(?<value>.*)$")] | from_entries) as $to
      | (.Spec // {tablespaces: []}) | .base_prefix = $dir
      | reduce .tablespaces[] as $oid (.; .[$oid].loc = ($to[$oid] // .[$oid].loc))' >"$spec"
  while read -r path; do empty "$path"; done < <(jq -r '. as $s | .tablespaces[] | $s[.].loc' "$spec")
  wal-g backup-fetch "$2" "$1" --restore-spec "$spec"
  rm "$spec"
  if [ -n "$MATRIARCH_WAL_DIR" ]; then
    empty "$MATRIARCH_WAL_DIR"
    rm -rf "$2/pg_wal"
    ln -s "$MATRIARCH_WAL_DIR" "$2/pg_wal"
  fi
}

case ${1:-} in
  prepare | push | get | create | expire | list | segments | verify | tablespaces | restore) "$@" ;;
  *) fault "usage: $0 prepare | push NAME PATH | get NAME PATH | create full|incremental | expire LABEL |" \
    "list | segments | verify | tablespaces LABEL | restore LABEL DIR" ;;
esac
