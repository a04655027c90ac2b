# These are files and not variables, so that a change replaces no pod. initSQL and hba may contain passwords.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-config
  labels: {{- include "matriarch.labels" . | nindent 4 }}
stringData:
  peers: | {{- include "matriarch.peers" . | trim | nindent 4 }}
  declaration.yaml: | {{- include "matriarch.declaration" . | nindent 4 }}
