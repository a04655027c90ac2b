#!/bin/bash
# Keeps WAL and base backups in a plain folder, which every host of the group has mounted at the same place. All of them are full backups.
# Tried with PostgreSQL 15 and the tools of Debian 12. README.md says what Matriarch asks for.
set -euo pipefail

readonly top=${BACKUP_FOLDER:-/mnt/backup}
readonly folder=$top/$MATRIARCH_NAME
readonly wal=$folder/wal backups=$folder/backups
readonly missing=44 differs=45 checksums=46

fault() { echo "$*" >&2; exit 1; }

# A folder that is not mounted must not look like one that has nothing.
ready() { [ -d "$wal" ] || fault "$folder is not there: is $top mounted?"; }

prepare() {
  [ -d "$top" ] || fault "$top is not there: make it, and mount the shared file system"
  mkdir -p "$backups" "$wal"
}

push() { # NAME PATH
  local file=$wal/$1.gz new=$wal/.$1.$HOSTNAME
  ready
  if [ ! -e "$file" ]; then
    rm -f "$new".* # of a run that was killed
    new+=.$$
    gzip -c <"$2" >"$new"
    sync "$new"
    # Unlike mv, ln never replaces a file: another host may have been quicker.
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
    0) sync "$wal" ;; # the run that stored it may have been killed before it did
    1) exit $differs ;;
    *) fault "cannot compare $2 with $file" ;;
  esac
}

get() { # NAME PATH
  local why
  why=$(LC_ALL=C stat "$wal/$1.gz" 2>&1) || case $why in
    *'No such file or directory') ready; exit $missing ;;
    *) fault "$why" ;;
  esac
  gzip -dc "$wal/$1.gz" >"$2"
}

create() { # full|incremental
  local began label new timeline start stop
  ready
  began=$(date -u +%FT%TZ) label=$(date -u +%Y%m%dT%H%M%SZ)
  new=$backups/.$label
  rm -rf "$backups"/.[0-9]* # of a run that was killed
  # Without WAL of its own a backup ends when the server has archived what it needs.
  if ! LC_ALL=C pg_basebackup -h "$MATRIARCH_SOCKET_DIR" -p "$MATRIARCH_PORT" -U "$MATRIARCH_USER" --no-password \
    -D "$new" --format=tar --gzip --wal-method=none --checkpoint=fast --progress 2>&1 | tee "$new.log" >&2; then
    rm -rf "$new"
    grep -q 'checksum error occurred' "$new.log" || exit 1
    grep -m 5 WARNING "$new.log" >&2 || true # Matriarch shows the last lines, and these name the files.
    exit $checksums
  fi
  rm "$new.log"
  read -r timeline start stop < <(sed -n 's|.*"Timeline": \([0-9]*\), "Start-LSN": "\(.*\)", "End-LSN": "\(.*\)".*|\1 \2 \3|p' "$new/backup_manifest")
  printf '{"label":"%s","full":true,"began":"%s","ended":"%s","start":"%s","stop":"%s","timeline":%d,"size":%s,"stored":%s}\n' \
    "$label" "$began" "$(date -u +%FT%TZ)" "$start" "$stop" "$timeline" \
    "$(grep -o '"Size": [0-9]*' "$new/backup_manifest" | awk '{ s += $2 } END { printf "%.0f", s }')" "$(du -sb "$new" | cut -f 1)" >"$new/backup.json"
  sync "$new/backup.json" "$new"
  mv -T "$new" "$backups/$label"
  sync "$backups"
}

expire() { # LABEL
  local starts oldest
  ready
  [ -e "$backups/$1/backup.json" ] || fault "there is no backup $1"
  mv -T "$backups/$1" "$backups/.$1" # half a backup must not be listed
  rm -rf "$backups/.$1"
  # After a restore the oldest backup need not have the lowest LSN.
  starts=$(list | sed 's/.*"start":"\([^"]*\)".*/\1/' | paste -sd ,)
  [ -n "$starts" ] || return 0
  [[ $starts =~ ^[0-9A-F/,]+$ ]] || fault "a backup.json in $backups has an invalid start" # it becomes part of SQL
  oldest=$(psql -h "$MATRIARCH_SOCKET_DIR" -p "$MATRIARCH_PORT" -U "$MATRIARCH_USER" -w -d postgres -XAt \
    -c "SELECT pg_walfile_name(min(lsn)) FROM unnest('{$starts}'::pg_lsn[]) lsn")
  pg_archivecleanup -x .gz "$wal" "$oldest"
}

list() {
  local file
  ready
  for file in "$backups"/[0-9]*/backup.json; do
    [ ! -e "$file" ] || cat "$file"
  done
}

segments() {
  ready
  find "$wal" -name '*.gz' -printf '%f\n' | sed -n 's/^\([0-9A-F]\{24\}\)\.gz$/\1/p'
}

verify() {
  local dir tar
  ready
  # One by one: gzip ends at the first file that is cut off.
  find "$backups" "$wal" -name '.?*' -prune -o -name '*.gz' -print0 | { xargs -0r -n 1 gzip -t 2>&1 || true; }
  for dir in "$backups"/[0-9]*; do
    [ -e "$dir" ] || continue
    for tar in base $(grep -o '"Path": "pg_tblspc/[0-9]*' "$dir/backup_manifest" | grep -o '[0-9]*$' | sort -u); do
      [ -e "$dir/$tar.tar.gz" ] || echo "$dir/$tar.tar.gz is missing"
    done
  done
}

empty() { # DIR: makes it; it has to have nothing in it
  mkdir -p "$1"
  chmod 700 "$1"
  [ -z "$(ls -A "$1")" ] || fault "$1 is not empty"
}

tablespaces() { # LABEL
  ready
  [ -e "$backups/$1/backup.json" ] || fault "there is no backup $1"
  compgen -G "$backups/$1/[0-9]*.tar.gz" >/dev/null || return 0
  tar -xzOf "$backups/$1/base.tar.gz" --occurrence tablespace_map | sed 's/ /=/'
}

restore() { # LABEL DIR
  local backup=$backups/$1 oid path
  ready
  [ -e "$backup/backup.json" ] || fault "there is no backup $1"
  empty "$2"
  tar -xzf "$backup/base.tar.gz" -C "$2"
  if [ -n "$MATRIARCH_WAL_DIR" ]; then
    empty "$MATRIARCH_WAL_DIR"
    mv "$2/pg_wal"/* "$MATRIARCH_WAL_DIR"
    rmdir "$2/pg_wal"
    ln -s "$MATRIARCH_WAL_DIR" "$2/pg_wal"
  fi
  [ -e "$2/tablespace_map" ] || return 0
  while read -r oid path; do
    path=$(sed -n "s/^$oid=//p" <<<"$MATRIARCH_TABLESPACES" | grep . || echo "$path")
    empty "$path"
    tar -xzf "$backup/$oid.tar.gz" -C "$path"
    ln -s "$path" "$2/pg_tblspc/$oid"
  done <"$2/tablespace_map"
  rm "$2/tablespace_map" # with it PostgreSQL would lay the links anew, to where they were
}

case ${1:-} in
  prepare | push | get | create | expire | list | segments | verify | tablespaces | restore) "$@" ;;
  *) fault "usage: $0 prepare | push NAME PATH | get NAME PATH | create full|incremental | expire LABEL |" \
    "list | segments | verify | tablespaces LABEL | restore LABEL DIR" ;;
esac
