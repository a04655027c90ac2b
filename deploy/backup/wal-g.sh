#!/bin/bash
# Stores WAL and base backups with WAL-G (https://github.com/wal-g/wal-g). Requires jq.
#
# Put WAL-G's settings in /etc/wal-g/env, with a separate location for each group. For example:
#   WALG_S3_PREFIX=s3://bucket/$MATRIARCH_NAME
# If wal_segment_size is not 16 MB, also set WALG_PG_WAL_SIZE in that file.
#
# A backup succeeds even if pages have wrong checksums. backup-push --verify would only log such pages, and also
# reports intact pages that PostgreSQL is writing at that moment. 'matriarch backup test' verifies the checksums.
set -euo pipefail
readonly missing=44 differs=45

set -a
# shellcheck source=/dev/null
. "${WALG_ENV:-/etc/wal-g/env}"
set +a
export PGHOST=$MATRIARCH_SOCKET_DIR PGPORT=$MATRIARCH_PORT PGUSER=$MATRIARCH_USER PGDATABASE=postgres
export PGDATA=$MATRIARCH_DATA_DIR

die() { echo "$*" >&2; exit 1; }

# WAL-G treats an unmounted directory or the wrong bucket as an empty repository, so prepare creates a marker file.
readonly mark=matriarch
check_repository() {
  wal-g st cat $mark >/dev/null ||
    die "could not read the marker file of the WAL-G repository: check the mount and the storage prefix"
}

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
  [ "${2##*/}" = "$1" ] || die "cannot archive $2 as $1: WAL-G stores a file under its own name"
  check_repository
  # With concurrent uploads, WAL-G would also push other WAL files.
  if WALG_PREVENT_WAL_OVERWRITE=true WALG_UPLOAD_CONCURRENCY=1 wal-g wal-push "$2"; then return; fi
  stored=$(mktemp -d)
  if (get "$1" "$stored/$1"); then cmp -s "$stored/$1" "$2" || status=$?; fi
  rm -r "$stored"
  [ $status != 1 ] || exit $differs
  die "could not archive $2 with WAL-G"
}

get() { # NAME PATH
  local files status=0
  rm -f "$2" # WAL-G does not overwrite files.
  WALG_DOWNLOAD_CONCURRENCY=1 wal-g wal-fetch "$1" "$2" || status=$? # Higher concurrency would prefetch other files.
  [ $status = 74 ] || return $status
  check_repository
  if [ -n "${WALG_SSH_PREFIX:-}" ]; then # Over SFTP, WAL-G reports every file that it cannot open as missing.
    files=$(list_files wal_005/) || die "could not list the archived WAL"
    ! grep -qxE "$1(\.(lz4|lzma|zst|br|gz|lzo))?" <<<"$files" || die "could not read $1, although it is archived"
  fi
  exit $missing
}

# WALG_DELTA_MAX_STEPS limits the number of incremental backups in a chain. When WAL-G exits, PostgreSQL has archived
# the WAL that the backup needs.
create() { # full|incremental
  check_repository
  if [ "$1" = full ]; then set -- --full; else set --; fi
  wal-g backup-push "$@" "$MATRIARCH_DATA_DIR"
}

expire() { # LABEL
  check_repository
  wal-g delete target "$1" --confirm
  wal-g delete garbage ARCHIVES --confirm
}

list() {
  local name began ended start stop size stored full
  local -A sizes=()
  check_repository
  wal-g backup-list --detail --json |
    jq -r '.[]? | [.backup_name, .start_time, .finish_time, .start_lsn, .finish_lsn,
      .uncompressed_size, .compressed_size] | @tsv' | sort |
    while IFS=$'\t' read -r name began ended start stop size stored; do
      # The name comes from the repository, and bash evaluates a part of it as arithmetic.
      [[ $name =~ ^base_[0-9A-F]{24}[A-Za-z0-9_]*$ ]] || die "invalid backup name: $name"
      case $name in *_D_*) full=false ;; *) full=true ;; esac
      # WAL-G reports only the changed data of an incremental backup. The total of the chain is an upper bound.
      $full || size=$((size + ${sizes[${name##*_D_}]:-0}))
      sizes[${name:5:24}]=$size
      printf '{"label":"%s","full":%s,"began":"%s","ended":"%s",' "$name" $full "$began" "$ended"
      printf '"start":"%X/%X","stop":"%X/%X","timeline":%d,"size":%s,"stored":%s}\n' \
        $((start >> 32)) $((start & 0xffffffff)) $((stop >> 32)) $((stop & 0xffffffff)) \
        "$((16#${name:5:8}))" "$size" "$stored"
    done
}

# Prints the names of the stored files. Each follows the type, the size and four fields of the time. In a bucket with
# versioning, more fields follow, and a name can occur several times. Over SFTP, a name may begin with a slash.
list_files() { wal-g st ls "$@" | awk '$1 == "obj" { sub("^/", "", $7); print $7 }' | sort -u; }

segments() {
  check_repository
  list_files wal_005/ | sed -n '/partial/d; s/^\([0-9A-F]\{24\}\)\(\.[a-z0-9]*\)\{0,1\}$/\1/p'
}

can_read() { wal-g st cat "$@" >/dev/null 2>&1 </dev/null; }

# Prints the paths of the files that a backup needs, as far as WAL-G has recorded them.
list_parts() { # LABEL FILES
  local metadata=basebackups_005/$1/files_metadata.json is_disabled
  is_disabled=$(wal-g st cat "basebackups_005/$1_backup_stop_sentinel.json" | jq .FilesMetadataDisabled) || return
  [ "$is_disabled" != true ] || return 0
  echo "$metadata"
  grep -qxF "$metadata" <<<"$2" || return 0
  wal-g st cat "$metadata" | jq -r --arg in "${metadata%/*}/tar_partitions/" '.TarFileSets // {} | $in + keys[]'
}

# WAL-G has no command that checks file contents, so this decompresses every stored file and every part that a backup
# lists. Only the compression formats have checksums.
verify() {
  local name names files file parts damaged=() unchecked=() has_decoded=false
  check_repository
  names=$(list | jq -r .label) # A backup that ends between these two lines must not seem to be incomplete.
  files=$(list_files -r)
  for name in $names; do
    parts=$(list_parts "$name" "$files") || unchecked+=("could not read the metadata of backup $name")
    sort -u <<<"$parts" | comm -23 - <(echo "$files") | sed -n 's/..*/& is missing/p'
  done
  while read -r file; do
    can_read --decrypt --decompress "$file" && has_decoded=true && continue
    if can_read "$file"; then
      can_read --decrypt --decompress "$file" || damaged+=("$file")
    else # That is a failure of the store, and says nothing about the file.
      unchecked+=("could not read $file")
      can_read $mark || break
    fi
  done < <(grep -E '\.(lz4|lzma|zst|br|gz)$' <<<"$files")
  if file=$(grep -E -m 1 '(\.tar|/[0-9A-F]{24})$' <<<"$files"); then
    unchecked+=("cannot check files without compression, such as $file: set WALG_COMPRESSION_METHOD")
  fi
  if [ ${#damaged[@]} != 0 ]; then
    $has_decoded || die "could not decode any file: check the key"
    printf '%s is damaged\n' "${damaged[@]}"
  fi
  [ ${#unchecked[@]} = 0 ] || die "$(printf '%s\n' "${unchecked[@]}")"
}

create_empty_dir() { # DIR
  mkdir -p "$1"
  chmod 700 "$1"
  [ -z "$(ls -A "$1")" ] || die "$1 is not empty"
}

tablespaces() { # LABEL
  check_repository
  wal-g st cat "basebackups_005/$1_backup_stop_sentinel.json" |
    jq -r '(.Spec // {}) as $s | $s.tablespaces[]? | "\(.)=\($s[.].loc)"'
}

restore() { # LABEL DIR
  local spec path
  check_repository
  create_empty_dir "$2"
  spec=$(mktemp)
  # The restore specification maps each tablespace to its new location, or to its original one.
  wal-g st cat "basebackups_005/$1_backup_stop_sentinel.json" |
    jq --arg dir "$2" --arg moved "$MATRIARCH_TABLESPACES" '
      ([$moved | split("\n")[] | select(. != "") | capture("^(?<key>[0-9]+)=(?<value>.*)$")] | from_entries) as $to
      | (.Spec // {tablespaces: []}) | .base_prefix = $dir
      | reduce .tablespaces[] as $oid (.; .[$oid].loc = ($to[$oid] // .[$oid].loc))' >"$spec"
  while read -r path; do create_empty_dir "$path"; done < <(jq -r '. as $s | .tablespaces[] | $s[.].loc' "$spec")
  wal-g backup-fetch "$2" "$1" --restore-spec "$spec"
  rm "$spec"
  if [ -n "$MATRIARCH_WAL_DIR" ]; then
    create_empty_dir "$MATRIARCH_WAL_DIR"
    rm -rf "$2/pg_wal"
    ln -s "$MATRIARCH_WAL_DIR" "$2/pg_wal"
  fi
}

case ${1:-} in
  prepare | push | get | create | expire | list | segments | verify | tablespaces | restore) "$@" ;;
  *) die "usage: $0 prepare | push NAME PATH | get NAME PATH | create full|incremental | expire LABEL |" \
    "list | segments | verify | tablespaces LABEL | restore LABEL DIR" ;;
esac
