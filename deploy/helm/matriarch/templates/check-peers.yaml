{{- if .Values.checkPeers }}
# This Job refuses an upgrade or a rollback that would delete the pod of a member, and with it perhaps shards. It omits
# the label app.kubernetes.io/name, so that no Service selects it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-check-peers
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      {{- include "matriarch.pod" . | nindent 6 }}
      restartPolicy: Never
      nodeSelector: {{ toJson .Values.coordinator.nodeSelector }}
      tolerations: {{ toJson .Values.coordinator.tolerations }}
      containers:
        - name: check-peers
          {{- include "matriarch.container" . | nindent 10 }}
          args: [container, check-peers]
          env:
            - {name: MATRIARCH_PEERS, value: {{ include "matriarch.peers" . | quote }}}
            - {name: MATRIARCH_CLUSTER_SECRET_FILE, value: /etc/matriarch/secrets/cluster-secret}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {cpu: "1", memory: 256Mi}
          volumeMounts: [{name: secrets, mountPath: /etc/matriarch/secrets, readOnly: true}]
      volumes:
        - {name: secrets, secret: {secretName: {{ include "matriarch.secretName" . | quote }}, defaultMode: 0440}}
{{- end }}
