# The list is a file and not a variable, so that adding pods does not restart the existing ones.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{- include "matriarch.labels" . | nindent 4 }}
data:
  peers: | {{- include "matriarch.peers" . | trim | nindent 4 }}
