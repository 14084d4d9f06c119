# Drained machines stop one pod at a time. A pod counts as available when it has its copies.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "jumpgate.labels" . }}
