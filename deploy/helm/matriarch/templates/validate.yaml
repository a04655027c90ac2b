{{- /* This file has the checks that values.schema.json cannot express with a clear message. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,29}$" .Release.Name) }}
{{- fail "the release's name must begin with a letter, and have at most 30 characters (a-z, 0-9, -)" }}
{{- end }}
{{- if and (not .Values.citus) .Values.workers.groups }}
{{- fail "workers.groups must be 0 if citus is false" }}
{{- end }}
{{- if eq (add .Values.coordinator.replicas (mul .Values.workers.groups .Values.workers.replicas)) 2 }}
{{- fail "the cluster needs at least three pods, or Raft cannot survive the loss of one; for development, use one" }}
{{- end }}
{{- if and .Values.backup.enabled (not .Values.backup.configSecret) }}
{{- fail "backup.enabled needs backup.configSecret, the name of a Secret with the key pgbackrest.conf" }}
{{- end }}
{{- $conversion := "'Convert a cluster with one role' in docs/reference/containers.md" }}
{{- if not .Values.migrationUser }}
{{- $problem := "migrationUser is not set, but appUser needs a second role that owns the tables" }}
{{- fail (printf "%s: set migrationUser=migrator; for an existing cluster, see %s" $problem $conversion) }}
{{- end }}
{{- range $key, $role := pick .Values "appUser" "migrationUser" }}
{{- if regexMatch "^(postgres|public|none|pg_.*|matriarch(_.*)?)$" $role }}
{{- fail (printf "%s: the role name %s is reserved" $key $role) }}
{{- end }}
{{- end }}
{{- if eq .Values.appUser .Values.migrationUser }}
{{- fail "migrationUser must differ from appUser" }}
{{- end }}
{{- if and .Values.restore.from (not .Values.backup.configSecret) }}
{{- fail "restore.from needs backup.configSecret, the name of a Secret with the key pgbackrest.conf" }}
{{- end }}
{{- if and (or .Values.restore.to .Values.restore.timelines) (not .Values.restore.from) }}
{{- fail "restore.to and restore.timelines need restore.from, the backup.name of the original cluster" }}
{{- end }}
{{- if and .Values.backup.enabled (eq (toString .Values.restore.from) (include "matriarch.backupName" .)) }}
{{- $format := "a restored cluster cannot add to the backups of %s: set backup.name to a new name, such as %[1]s2" }}
{{- fail (printf $format .Values.restore.from) }}
{{- end }}
{{- /* Without access to Kubernetes, lookup returns nothing, not even an empty list. */}}
{{- if and (not .Values.existingSecret) (not (lookup "v1" "Secret" .Release.Namespace "")) }}
{{- $problem := "cannot generate secrets without access to Kubernetes, because they would replace a running release's" }}
{{- $keys := "cluster-secret, app-password and migration-password" }}
{{- fail (printf "%s: set existingSecret to a Secret with the keys %s" $problem $keys) }}
{{- end }}
{{- $secretName := include "matriarch.secretName" . }}
{{- $secret := (lookup "v1" "Secret" .Release.Namespace $secretName).data | default dict }}
{{- if and $secret (not (hasKey $secret "migration-password")) }}
{{- $problem := printf "Secret %s has no key migration-password, so no pod could start" $secretName }}
{{- fail (printf "%s: see %s" $problem $conversion) }}
{{- end }}
