{{- if not .Values.existingSecret }}
{{- $name := include "matriarch.secretName" . }}
{{- $current := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "matriarch.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep # The volumes also outlive the release, and the password belongs to their data.
data:
  {{- range list "cluster-secret" "app-password" }}
  {{ . }}: {{ get $current . | default (randAlphaNum 43 | b64enc) | quote }}
  {{- end }}
  {{- /* An existing cluster gets no such key, which could replace the password of one of its roles. */}}
  {{- if or (not $current) (hasKey $current "migration-password") }}
  migration-password: {{ get $current "migration-password" | default (randAlphaNum 43 | b64enc) | quote }}
  {{- end }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-connection
  labels: {{- include "matriarch.labels" . | nindent 4 }}
data:
  uri: {{ include "matriarch.uri" . | b64enc | quote }}
  sidecar-uri: {{ include "matriarch.sidecarURI" . | b64enc | quote }}
  {{- /* This key is for a gateway without --ca, whose clients must ask for TLS themselves. */}}
  gateway-uri: {{ printf "%s?sslmode=require" (include "matriarch.sidecarURI" .) | b64enc | quote }}
