# These are files and not variables, so that a change replaces no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
  labels: {{- include "matriarch.labels" . | nindent 4 }}
data:
  peers: | {{- include "matriarch.peers" . | trim | nindent 4 }}
  declaration.yaml: | {{- include "matriarch.declaration" . | nindent 4 }}
