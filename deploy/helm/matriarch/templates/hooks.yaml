{{- /*
The Job check-peers refuses an upgrade or a rollback that would delete the pod of a member, and with it perhaps shards.
The Job wait reports whether the cluster has applied the new values. Both omit the label app.kubernetes.io/name, so that
no Service selects them.

Helm prints the log of a failed Job, but "helm uninstall" deletes no hook. A failed Job wait is therefore deleted at
once: "matriarch container wait" repeats its message in any pod.
*/}}
{{- range $command, $events := dict "check-peers" "pre-upgrade,pre-rollback" "wait" "post-upgrade,post-rollback" }}
{{- if or $.Values.checkPeers (eq $command "wait") }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-{{ $command }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded{{ if eq $command "wait" }},hook-failed{{ end }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 86400
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- $labels := omit ($.Values.podLabels | default dict) "app.kubernetes.io/name" }}
        {{- set $labels "app.kubernetes.io/instance" $.Release.Name | toYaml | nindent 8 }}
    spec:
      {{- include "matriarch.pod" $ | nindent 6 }}
      restartPolicy: Never
      nodeSelector: {{ toJson $.Values.coordinator.nodeSelector }}
      tolerations: {{ toJson $.Values.coordinator.tolerations }}
      containers:
        - name: {{ $command }}
          {{- include "matriarch.container" $ | nindent 10 }}
          args: [container, {{ $command }}]
          env:
            {{- if eq $command "wait" }}
            {{- include "matriarch.fileVariables" $ | nindent 12 }}
            {{- else }}
            - {name: MATRIARCH_PEERS, value: {{ include "matriarch.peers" $ | quote }}}
            - {name: MATRIARCH_CLUSTER_SECRET_FILE, value: /etc/matriarch/secrets/cluster-secret}
            {{- end }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {cpu: "1", memory: 256Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/matriarch/config, readOnly: true}
            - {name: secrets, mountPath: /etc/matriarch/secrets, readOnly: true}
      volumes:
        - {name: config, secret: {secretName: {{ $.Release.Name }}-config, defaultMode: 0440}}
        - {name: secrets, secret: {secretName: {{ include "matriarch.secretName" $ | quote }}, defaultMode: 0440}}
{{- end }}
{{- end }}
