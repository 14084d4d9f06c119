{{- $name := .Release.Name }}
{{- $labels := merge (dict "app.kubernetes.io/name" $name) .Values.metrics.labels }}
{{- if .Values.metrics.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{ include "jumpgate.labels" . }}
  podMetricsEndpoints:
    - port: gateway
      interval: 10s
      scheme: {{ include "jumpgate.scheme" . }}
      {{- if .Values.auth.enabled }}
      authorization:
        credentials: {name: {{ include "jumpgate.authSecret" . }}, key: read-token}
      {{- end }}
      {{- if .Values.tls.enabled }}
      tlsConfig:
        serverName: {{ $name }}
        ca: {secret: {name: {{ include "jumpgate.tlsSecret" . }}, key: ca.crt}}
        {{- if include "jumpgate.asksForCertificates" . }}
        cert: {secret: {name: {{ include "jumpgate.clientTlsSecret" . }}, key: tls.crt}}
        keySecret: {name: {{ include "jumpgate.clientTlsSecret" . }}, key: tls.key}
        {{- end }}
      {{- end }}
      relabelings:
        # A pod's address changes with each restart.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- if .Values.metrics.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- /* The operator names a PodMonitor's job NAMESPACE/NAME. */}}
  {{- .Files.Get "files/alerts.yaml" | replace `job="jumpgate"` (printf `job="%s/%s"` .Release.Namespace $name) | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- if .Values.metrics.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{ merge (dict) $labels (dict "grafana_dashboard" "1") | toJson }}
data:
  jumpgate.json: {{ .Files.Get "files/grafana-dashboard.json" | fromJson | toJson | quote }}
{{- end }}
