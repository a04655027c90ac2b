# This Service gives each pod its DNS name. Pods must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels:
    {{- include "matriarch.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "matriarch.selector" . | nindent 4 }}
  ports: [{name: http, port: 8008, targetPort: http}]
---
# This Service gives gateways the addresses of the coordinator's pods. A gateway checks each pod itself.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-proxies
  labels: {{- include "matriarch.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "matriarch.selector" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
  ports: [{name: primary, port: 6432}, {name: workers, port: 6433}, {name: standbys, port: 6434}]
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-page
  labels: {{- include "matriarch.labels" . | nindent 4 }}
spec:
  sessionAffinity: ClientIP # A login is valid on only one node.
  selector: {{- include "matriarch.selector" . | nindent 4 }}
  ports: [{name: http, port: 8008, targetPort: http}]
{{- range $port, $component := dict "primary" "coordinator" "standbys" "coordinator" "workers" "workers" }}
{{- if or $.Values.citus (ne $port "workers") }}
---
# This Service leads to the proxy of any ready pod, which knows the current roles. No label changes in a failover.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $port }}
  labels: {{- include "matriarch.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.service.annotations }}
spec:
  type: {{ $.Values.service.type }}
  selector:
    {{- include "matriarch.selector" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
  ports:
    - {name: postgresql, port: 5432, targetPort: {{ $port }}}
    {{- if eq $port "primary" }}
    - {name: primary, port: 6432, targetPort: primary} # The connection URI has one port for this Service and the pods.
    {{- end }}
{{- end }}
{{- end }}
