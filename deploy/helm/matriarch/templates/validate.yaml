{{- /* This file has the checks that values.schema.json cannot express with a clear message. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,29}$" .Release.Name) }}
{{- fail "the release's name must begin with a letter, and have at most 30 characters (a-z, 0-9, -)" }}
{{- end }}
{{- if and (not .Values.citus) .Values.workers.groups }}
{{- fail "workers.groups must be 0 if citus is false" }}
{{- end }}
{{- if lt (add .Values.coordinator.replicas (mul .Values.workers.groups .Values.workers.replicas)) 3 }}
{{- fail "the cluster needs at least three pods, or Raft cannot survive the loss of one" }}
{{- end }}
{{- if and .Values.backup.enabled (not .Values.backup.configSecret) }}
{{- fail "backup.enabled needs backup.configSecret, the name of a Secret with the key pgbackrest.conf" }}
{{- end }}
{{- if regexMatch "^(postgres|public|none|pg_.*|matriarch(_.*)?)$" .Values.appUser }}
{{- fail (printf "appUser: the role name %s is reserved" .Values.appUser) }}
{{- end }}
