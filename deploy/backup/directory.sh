#!/bin/bash
# Stores WAL and base backups in a directory that every host of the group has mounted at the same path. All backups are
# full backups. Tested with PostgreSQL 15 on Debian 12. README.md describes the interface that Matriarch expects.
set -euo pipefail

readonly top=${BACKUP_DIR:-/mnt/backup}
readonly repository=$top/$MATRIARCH_NAME
readonly wal=$repository/wal backups=$repository/backups
readonly missing=44 differs=45 checksums=46

die() { echo "$*" >&2; exit 1; }

# An unmounted repository must not be mistaken for an empty one.
check_repository() { [ -d "$wal" ] || die "directory $wal does not exist: check that $top is mounted"; }

prepare() {
  [ -d "$top" ] || die "directory $top does not exist: create it, and mount the shared file system"
  mkdir -p "$backups" "$wal"
}

push() { # NAME PATH
  local file=$wal/$1.gz new=$wal/.$1.$HOSTNAME
  check_repository
  if [ ! -e "$file" ]; then
    rm -f "$new".* # left by a run that was killed
    new+=.$$
    gzip -c <"$2" >"$new"
    sync "$new"
    # Unlike mv, ln never replaces a file that another host has stored in the meantime.
    if ln "$new" "$file"; then
      rm "$new"
      sync "$wal"
      return
    fi
    rm -f "$new"
  fi
  gzip -t "$file"
  local status=0
  gzip -dc "$file" | cmp -s - "$2" || status=${PIPESTATUS[1]}
  case $status in
    0) sync "$wal" ;; # The run that stored the file may have been killed before its sync.
    1) exit $differs ;;
    *) die "could not compare $2 with $file" ;;
  esac
}

get() { # NAME PATH
  local message
  message=$(LC_ALL=C stat "$wal/$1.gz" 2>&1) || case $message in
    *'No such file or directory') check_repository; exit $missing ;;
    *) die "$message" ;;
  esac
  gzip -dc "$wal/$1.gz" >"$2"
}

create() { # full|incremental
  local began label new timeline start stop
  check_repository
  began=$(date -u +%FT%TZ) label=$(date -u +%Y%m%dT%H%M%SZ)
  new=$backups/.$label
  rm -rf "$backups"/.[0-9]* # left by a run that was killed
  # With --wal-method=none, pg_basebackup waits until the server has archived the WAL that the backup needs.
  if ! LC_ALL=C pg_basebackup -h "$MATRIARCH_SOCKET_DIR" -p "$MATRIARCH_PORT" -U "$MATRIARCH_USER" --no-password \
    -D "$new" --format=tar --gzip --wal-method=none --checkpoint=fast --progress 2>&1 | tee "$new.log" >&2; then
    rm -rf "$new"
    grep -q 'checksum error occurred' "$new.log" || exit 1
    grep -m 5 WARNING "$new.log" >&2 || true # Matriarch shows the last lines, so list the files last.
    exit $checksums
  fi
  rm "$new.log"
  read -r timeline start stop < <(
    sed -n 's|.*"Timeline": \([0-9]*\), "Start-LSN": "\(.*\)", "End-LSN": "\(.*\)".*|\1 \2 \3|p' "$new/backup_manifest"
  )
  {
    printf '{"label":"%s","full":true,"began":"%s","ended":"%s",' "$label" "$began" "$(date -u +%FT%TZ)"
    printf '"start":"%s","stop":"%s","timeline":%d,"size":%s,"stored":%s}\n' "$start" "$stop" "$timeline" \
      "$(grep -o '"Size": [0-9]*' "$new/backup_manifest" | awk '{ s += $2 } END { printf "%.0f", s }')" \
      "$(du -sb "$new" | cut -f 1)"
  } >"$new/backup.json"
  sync "$new/backup.json" "$new"
  mv -T "$new" "$backups/$label"
  sync "$backups"
}

expire() { # LABEL
  local starts oldest
  check_repository
  [ -e "$backups/$1/backup.json" ] || die "backup $1 does not exist"
  mv -T "$backups/$1" "$backups/.$1" # A partly deleted backup must not be listed.
  rm -rf "$backups/.$1"
  # After a point-in-time restore, the oldest backup may not have the lowest LSN.
  starts=$(list | sed 's/.*"start":"\([^"]*\)".*/\1/' | paste -sd ,)
  [ -n "$starts" ] || return 0
  # The LSNs become part of an SQL statement, so validate them.
  [[ $starts =~ ^[0-9A-F/,]+$ ]] || die "a backup.json in $backups has an invalid start LSN"
  oldest=$(psql -h "$MATRIARCH_SOCKET_DIR" -p "$MATRIARCH_PORT" -U "$MATRIARCH_USER" -w -d postgres -XAt \
    -c "SELECT pg_walfile_name(min(lsn)) FROM unnest('{$starts}'::pg_lsn[]) lsn")
  pg_archivecleanup -x .gz "$wal" "$oldest"
}

list() {
  local file
  check_repository
  for file in "$backups"/[0-9]*/backup.json; do
    [ ! -e "$file" ] || cat "$file"
  done
}

segments() {
  check_repository
  find "$wal" -name '*.gz' -printf '%f\n' | sed -n 's/^\([0-9A-F]\{24\}\)\.gz$/\1/p'
}

verify() {
  local dir tar file message
  check_repository
  for dir in "$backups"/[0-9]*; do
    [ -r "$dir/" ] && [ -x "$dir/" ] || continue # The search below fails for such a directory.
    for tar in base $(grep -o '"Path": "pg_tblspc/[0-9]*' "$dir/backup_manifest" | grep -o '[0-9]*$' | sort -u); do
      [ -e "$dir/$tar.tar.gz" ] || echo "$dir/$tar.tar.gz is missing"
    done
  done
  # Test one file at a time, because gzip exits at the first truncated file.
  find "$backups" "$wal" -name '.?*' -prune -o -name '*.gz' -print0 | {
    local unread=''
    while read -rd '' file; do
      message=$(gzip -t "$file" 2>&1) && continue
      if cat "$file" >/dev/null; then echo "$message"; else unread=$file; fi # A read error is no damage.
    done
    [ -z "$unread" ] || die "could not read $unread"
  }
}

create_empty_dir() { # DIR
  mkdir -p "$1"
  chmod 700 "$1"
  [ -z "$(ls -A "$1")" ] || die "$1 is not empty"
}

tablespaces() { # LABEL
  check_repository
  [ -e "$backups/$1/backup.json" ] || die "backup $1 does not exist"
  compgen -G "$backups/$1/[0-9]*.tar.gz" >/dev/null || return 0
  tar -xzOf "$backups/$1/base.tar.gz" --occurrence tablespace_map | sed 's/ /=/'
}

restore() { # LABEL DIR
  local backup=$backups/$1 oid path
  check_repository
  [ -e "$backup/backup.json" ] || die "backup $1 does not exist"
  create_empty_dir "$2"
  tar -xzf "$backup/base.tar.gz" -C "$2"
  if [ -n "$MATRIARCH_WAL_DIR" ]; then
    create_empty_dir "$MATRIARCH_WAL_DIR"
    mv "$2/pg_wal"/* "$MATRIARCH_WAL_DIR"
    rmdir "$2/pg_wal"
    ln -s "$MATRIARCH_WAL_DIR" "$2/pg_wal"
  fi
  [ -e "$2/tablespace_map" ] || return 0
  while read -r oid path; do
    path=$(sed -n "s/^$oid=//p" <<<"$MATRIARCH_TABLESPACES" | grep . || echo "$path")
    create_empty_dir "$path"
    tar -xzf "$backup/$oid.tar.gz" -C "$path"
    ln -s "$path" "$2/pg_tblspc/$oid"
  done <"$2/tablespace_map"
  rm "$2/tablespace_map" # Otherwise PostgreSQL would recreate the links with their original targets.
}

case ${1:-} in
  prepare | push | get | create | expire | list | segments | verify | tablespaces | restore) "$@" ;;
  *) die "usage: $0 prepare | push NAME PATH | get NAME PATH | create full|incremental | expire LABEL |" \
    "list | segments | verify | tablespaces LABEL | restore LABEL DIR" ;;
esac
