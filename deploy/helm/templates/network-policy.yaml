{{- if .Values.networkPolicy }}
# Only nodes reach each other's planes; clients reach only the gateway and the Redis ports. Requires a network plugin
# that supports policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "jumpgate.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "jumpgate.labels" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "jumpgate.labels" . }}
      ports:
        - {port: stream, protocol: TCP}
        - {port: pulse, protocol: UDP}
    - ports:
        - {port: gateway, protocol: TCP}
        - {port: redis, protocol: TCP}
        - {port: redis-sentinel, protocol: TCP}
        - {port: redis-cluster, protocol: TCP}
        {{- with .Values.settings.JUMPGATE_REDIS_REPLICA }}
        - {port: {{ int . }}, protocol: TCP}
        {{- end }}
{{- end }}
