{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- merge (dict) .Values.serviceMonitor.labels (include "matriarch.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name # The alert rules in deploy/monitoring expect the job matriarch.
  selector:
    matchLabels:
      {{- include "matriarch.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints: [{port: http, path: /metrics, interval: {{ .Values.serviceMonitor.interval }}}]
{{- end }}
