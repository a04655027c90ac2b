{{- range $group := include "matriarch.groups" . | fromYamlArray }}
{{- $values := get $.Values $group.component }}
{{- $selector := include "matriarch.selector" $ | fromYaml }}
{{- $_ := set $selector "app.kubernetes.io/component" $group.component }}
{{- $_ := set $selector "matriarch/group" (toString $group.number) }}
{{- $sameGroup := dict "labelSelector" (dict "matchLabels" $selector) "topologyKey" $.Values.antiAffinity.topologyKey }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $group.name }}
  labels: {{- include "matriarch.labels" $ | nindent 4 }}
spec:
  serviceName: {{ $.Release.Name }}-nodes
  replicas: {{ $values.replicas }}
  podManagementPolicy: Parallel # No pod can become ready without a Raft majority.
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- toYaml $selector | nindent 8 }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "matriarch.pod" $ | nindent 6 }}
      terminationGracePeriodSeconds: {{ add $.Values.stopWaitSeconds 180 }}
      priorityClassName: {{ $.Values.priorityClassName | quote }}
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      affinity:
        podAntiAffinity:
          {{- if $.Values.antiAffinity.required }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $sameGroup }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $sameGroup }}}]
          {{- end }}
      containers:
        - name: matriarch
          {{- include "matriarch.container" $ | nindent 10 }}
          env:
            - {name: MATRIARCH_GROUP, value: "{{ $group.number }}"}
            - {name: MATRIARCH_CITUS, value: "{{ $.Values.citus }}"}
            # The Kubernetes node is the failure zone, so that the Raft votes are spread over the nodes.
            - {name: MATRIARCH_ZONE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: MATRIARCH_PEERS_FILE, value: /etc/matriarch/peers/peers}
            - {name: MATRIARCH_CLUSTER_SECRET_FILE, value: /etc/matriarch/secrets/cluster-secret}
            - {name: MATRIARCH_DATABASE, value: {{ $.Values.database | quote }}}
            - {name: MATRIARCH_APP_USER, value: {{ $.Values.appUser | quote }}}
            - {name: MATRIARCH_APP_PASSWORD_FILE, value: /etc/matriarch/secrets/app-password}
            - {name: MATRIARCH_CLIENT_NAMES, value: {{ include "matriarch.clientNames" $ | quote }}}
            - {name: MATRIARCH_STOP_WAIT, value: {{ $.Values.stopWaitSeconds }}s}
            - {name: MATRIARCH_DNS_CACHE_TIME, value: {{ $.Values.dnsCacheSeconds }}s}
            - {name: MATRIARCH_LOG_LEVEL, value: {{ $.Values.logLevel }}}
            {{- if eq $group.component "coordinator" }}
            - {name: MATRIARCH_SETTINGS, value: {{ include "matriarch.settings" $ | quote }}}
            {{- end }}
            {{- if $.Values.backup.enabled }}
            - {name: PGBACKREST_CONFIG, value: /etc/pgbackrest/pgbackrest.conf}
            {{- end }}
          ports:
            - {name: postgresql, containerPort: 5432}
            - {name: primary, containerPort: 6432}
            - {name: workers, containerPort: 6433}
            - {name: standbys, containerPort: 6434}
            - {name: peers, containerPort: 7400}
            - {name: discovery, containerPort: 7401}
            - {name: http, containerPort: 8008}
            - {name: probes, containerPort: 8009}
          livenessProbe: # It passes during a clone, a rewind and crash recovery, however long they take.
            httpGet: {path: /liveness, port: probes}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe: # It tolerates a failover, during which no standby streams.
            httpGet: {path: /readiness, port: probes}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 5
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/matriarch}
            - {name: peers, mountPath: /etc/matriarch/peers, readOnly: true}
            - {name: secrets, mountPath: /etc/matriarch/secrets, readOnly: true}
            - {name: shared-memory, mountPath: /dev/shm}
            - {name: tmp, mountPath: /tmp}
            {{- if $.Values.backup.enabled }}
            - {name: backup-config, mountPath: /etc/pgbackrest, readOnly: true}
            {{- if $.Values.backup.existingClaim }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- end }}
      volumes:
        - {name: peers, configMap: {name: {{ $.Release.Name }}-peers}}
        - {name: secrets, secret: {secretName: {{ include "matriarch.secretName" $ | quote }}, defaultMode: 0440}}
        - {name: shared-memory, emptyDir: {medium: Memory, sizeLimit: {{ $.Values.sharedMemory }}}}
        - {name: tmp, emptyDir: {}}
        {{- if $.Values.backup.enabled }}
        - {name: backup-config, secret: {secretName: {{ $.Values.backup.configSecret | quote }}, defaultMode: 0440}}
        {{- with $.Values.backup.existingClaim }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $values.storage.size }}}}
        {{- with $values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $group.name }}
  labels: {{- include "matriarch.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
{{- end }}
