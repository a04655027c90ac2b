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

{{- define "matriarch.settings" -}}
{{- if .Values.backup.enabled }}backup=pgbackrest{{ end }}
{{- range $key, $value := .Values.settings }} {{ $key }}={{ $value }}{{ end }}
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
