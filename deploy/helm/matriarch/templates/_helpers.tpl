{{- define "matriarch.selector" -}}
app.kubernetes.io/name: matriarch
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "matriarch.labels" -}}
{{ include "matriarch.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The groups as a YAML list. The field component is also the key of the group's values. */}}
{{- define "matriarch.groups" -}}
- {number: 0, component: coordinator, name: {{ .Release.Name }}-{{ .Values.citus | ternary "coord" "db" }}}
{{- range until (int .Values.workers.groups) }}
- {number: {{ add1 . }}, component: workers, name: {{ $.Release.Name }}-work{{ add1 . }}}
{{- end }}
{{- end }}

{{/* The DNS names of all pods, one on each line. */}}
{{- define "matriarch.peers" -}}
{{- range $group := include "matriarch.groups" . | fromYamlArray }}
{{- range until (int (get $.Values $group.component).replicas) }}
{{ $group.name }}-{{ . }}.{{ $.Release.Name }}-nodes.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}
{{- end }}
{{- end }}

{{/* The names under which clients reach a pod, separated by spaces. localhost is for `kubectl port-forward`. */}}
{{- define "matriarch.clientNames" -}}
localhost
{{- range list "primary" "workers" "standbys" "page" }}
{{- $name := printf "%s-%s" $.Release.Name . }}
{{- $qualified := printf "%s.%s" $name $.Release.Namespace }}
{{- printf " %s %s %s.svc %s.svc.%s" $name $qualified $qualified $qualified $.Values.clusterDomain }}
{{- end }}
{{- range .Values.service.clientNames }} {{ . }}{{ end }}
{{- end }}

{{- define "matriarch.backupName" -}}
{{ if .Values.backup.configSecret }}{{ .Values.backup.name | default .Release.Name }}{{ end }}
{{- end }}

{{/* The contents of MATRIARCH_DECLARATION_FILE. Helm may keep a key that was set to null, which is omitted here. */}}
{{- define "matriarch.declaration" -}}
{{- $declaration := pick .Values "hba" "databases" "extensions" "initSQL" "restore" }}
{{- $_ := set $declaration "backup" (dict "enabled" .Values.backup.enabled "name" (include "matriarch.backupName" .)) }}
{{- range $section := list "settings" "parameters" "workerParameters" }}
{{- $values := dict }}
{{- range $key, $value := get $.Values $section | default dict }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $values $key $value }}{{ end }}
{{- end }}
{{- $_ := set $declaration $section $values }}
{{- end }}
{{- toYaml $declaration }}
{{- end }}

{{- define "matriarch.databasePath" -}}
/{{ .Values.database | urlquery | replace "+" "%20" }}
{{- end }}

{{/* The URI for a pod with the gateway. The URIs have no password, so that they cannot disagree with app-password. */}}
{{- define "matriarch.sidecarURI" -}}
postgresql://{{ .Values.appUser }}@localhost:6432{{ include "matriarch.databasePath" . }}
{{- end }}

{{/*
The URI for libpq without the gateway. It names the coordinators' pods after the Service, because the Service leads to
the pods of a lost node for up to a minute. The port is an option, because URL parsers reject host:port,host:port.
*/}}
{{- define "matriarch.uri" -}}
postgresql://{{ .Values.appUser }}@{{ .Release.Name }}-primary.{{ .Release.Namespace }}
{{- range slice (include "matriarch.peers" . | trim | splitList "\n") 0 (int .Values.coordinator.replicas) -}}
,{{ . }}
{{- end -}}
{{ include "matriarch.databasePath" . }}?port=6432&sslmode=require&connect_timeout=4
{{- "&keepalives_idle=1&keepalives_interval=1&keepalives_count=4&tcp_user_timeout=5000" }}
{{- end }}

{{- define "matriarch.serviceAccountName" -}}
{{ .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary .Release.Name "default") }}
{{- end }}

{{/* The variables that name the files in the volumes config and secrets. */}}
{{- define "matriarch.fileVariables" -}}
- {name: MATRIARCH_PEERS_FILE, value: /etc/matriarch/config/peers}
- {name: MATRIARCH_DECLARATION_FILE, value: /etc/matriarch/config/declaration.yaml}
- {name: MATRIARCH_CLUSTER_SECRET_FILE, value: /etc/matriarch/secrets/cluster-secret}
- {name: MATRIARCH_APP_USER, value: {{ .Values.appUser | quote }}}
- {name: MATRIARCH_APP_PASSWORD_FILE, value: /etc/matriarch/secrets/app-password}
- {name: MATRIARCH_MIGRATION_USER, value: {{ .Values.migrationUser | quote }}}
- {name: MATRIARCH_MIGRATION_PASSWORD_FILE, value: /etc/matriarch/secrets/migration-password}
{{- end }}

{{- define "matriarch.secretName" -}}
{{ .Values.existingSecret | default (printf "%s-secrets" .Release.Name) }}
{{- end }}

{{/* The fields that all pods share. Together with matriarch.container, they meet the restricted standard. */}}
{{- define "matriarch.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
dnsConfig: # The peers' names are fully qualified, so trying the search domains first would only add delay.
  options: [{name: ndots, value: "3"}]
{{- end }}

{{- define "matriarch.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
