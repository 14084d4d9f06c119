# Names of all nodes, ready or not: they have to find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "jumpgate.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "jumpgate.labels" . }}
  ports:
    - {name: gateway, port: 7501, protocol: TCP}
    - {name: stream, port: 9501, protocol: TCP}
    - {name: pulse, port: 8501, protocol: UDP}
---
# For clients: every ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "jumpgate.labels" . }}
  {{- with (.Values.service).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- if ne ((.Values.service).type | default "ClusterIP") "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector: {{ include "jumpgate.labels" . }}
  ports:
    - {name: gateway, port: 7501, protocol: TCP}
    - {name: redis, port: 6380, protocol: TCP}
    - {name: redis-sentinel, port: 26379, protocol: TCP}
    - {name: redis-cluster, port: 6379, protocol: TCP}
---
# For reads that must work without a quorum: no node is ready then, though the survivors answer reads. Kubernetes keeps
# one readiness for each pod, so this service also has pods that are down. Clients have to try again, or go through a
# proxy that checks /servez on each pod (docs/operating/proxies.md).
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-reads
  labels: {{ include "jumpgate.labels" . }}
spec:
  publishNotReadyAddresses: true
  selector: {{ include "jumpgate.labels" . }}
  ports:
    - {name: gateway, port: 7501, protocol: TCP}
{{- if (.Values.primaryService).enabled }}
---
# For clients of one database: its primary, and every ready node while that is in doubt. Each pod's container `label` keeps the label.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-primary
  labels: {{ include "jumpgate.labels" . }}
spec:
  selector: {app.kubernetes.io/name: {{ .Release.Name }}, jumpgate/in-primary-service: "true"}
  ports:
    - {name: gateway, port: 7501, protocol: TCP}
    - {name: redis, port: 6380, protocol: TCP}
{{- end }}
