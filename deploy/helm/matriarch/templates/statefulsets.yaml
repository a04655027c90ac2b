{{- range $group := include "matriarch.groups" . | fromYamlArray }}
{{- $values := get $.Values $group.component }}
{{- $selector := include "matriarch.selector" $ | fromYaml }}
{{- $_ := set $selector "app.kubernetes.io/component" $group.component }}
{{- $_ := set $selector "matriarch/group" (toString $group.number) }}
{{- $sameGroup := dict "labelSelector" (dict "matchLabels" $selector) "topologyKey" $.Values.antiAffinity.topologyKey }}
{{- /* Kubernetes would refuse other sizes too, but with an obscure error, and after Helm has changed other objects. */}}
{{- $sizes := printf "%s %s" $values.storage.size $values.walStorage.size | trim }}
{{- $existing := lookup "apps/v1" "StatefulSet" $.Release.Namespace $group.name }}
{{- $formerSizes := dig "metadata" "annotations" "matriarch/volume-sizes" $sizes $existing }}
{{- if ne $sizes $formerSizes }}
{{- $format := "cannot change the volumes of StatefulSet %s from %q to %q: see 'Enlarge a volume' in %s" }}
{{- fail (printf $format $group.name $formerSizes $sizes "docs/guide/kubernetes-operations.md") }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $group.name }}
  labels: {{- include "matriarch.labels" $ | nindent 4 }}
  annotations: {matriarch/volume-sizes: {{ quote $sizes }}}
spec:
  serviceName: {{ $.Release.Name }}-nodes
  replicas: {{ $values.replicas }}
  podManagementPolicy: Parallel # No pod can become ready without a Raft majority.
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (dict) $selector ($.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "matriarch.pod" $ | nindent 6 }}
      serviceAccountName: {{ include "matriarch.serviceAccountName" $ | quote }}
      terminationGracePeriodSeconds: {{ add $.Values.stopWaitSeconds 1800 }} # Checkpoints can take long.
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
            {{- include "matriarch.fileVariables" $ | nindent 12 }}
            {{- /* Kubernetes would expand $(NAME), and reads $$ as $. */}}
            - {name: MATRIARCH_DATABASE, value: {{ $.Values.database | replace "$" "$$" | quote }}}
            - {name: MATRIARCH_CLIENT_NAMES, value: {{ include "matriarch.clientNames" $ | quote }}}
            - {name: MATRIARCH_STOP_WAIT, value: {{ $.Values.stopWaitSeconds }}s}
            - {name: MATRIARCH_DNS_CACHE_TIME, value: {{ $.Values.dnsCacheSeconds }}s}
            - {name: MATRIARCH_LOG_LEVEL, value: {{ $.Values.logLevel }}}
            {{- if $values.walStorage.size }}
            - {name: MATRIARCH_WAL_VOLUME, value: /var/lib/matriarch-wal}
            {{- end }}
            {{- if $.Values.backup.configSecret }}
            - {name: PGBACKREST_CONFIG, value: /etc/pgbackrest/pgbackrest.conf}
            {{- end }}
            {{- range $.Values.extraEnv }}
            - {{ toJson . }}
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
            - {name: config, mountPath: /etc/matriarch/config, readOnly: true}
            - {name: secrets, mountPath: /etc/matriarch/secrets, readOnly: true}
            - {name: shared-memory, mountPath: /dev/shm}
            - {name: tmp, mountPath: /tmp}
            {{- if $.Values.backup.configSecret }}
            - {name: backup-config, mountPath: /etc/pgbackrest, readOnly: true}
            {{- if $.Values.backup.existingClaim }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- end }}
            {{- if $values.walStorage.size }}
            - {name: wal, mountPath: /var/lib/matriarch-wal}
            {{- end }}
            {{- range $.Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: config, secret: {secretName: {{ $.Release.Name }}-config, defaultMode: 0440}}
        - {name: secrets, secret: {secretName: {{ include "matriarch.secretName" $ | quote }}, defaultMode: 0440}}
        - {name: shared-memory, emptyDir: {medium: Memory, sizeLimit: {{ $.Values.sharedMemory }}}}
        - {name: tmp, emptyDir: {}}
        {{- if $.Values.backup.configSecret }}
        - {name: backup-config, secret: {secretName: {{ $.Values.backup.configSecret | quote }}, defaultMode: 0440}}
        {{- with $.Values.backup.existingClaim }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- end }}
        {{- range $.Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    {{- range $name, $storage := dict "data" $values.storage "wal" $values.walStorage }}
    {{- if $storage.size }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: {{ $name }}}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $storage.size }}}}
        {{- with $storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
    {{- end }}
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
