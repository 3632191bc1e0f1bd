{{- if include "millrace.isCluster" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "millrace.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "millrace.selector" . | nindent 6 }}
{{- end }}
{{- if .Values.autoscaling.max }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "millrace.metadata" (list . "") | nindent 2 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: {{ include "millrace.name" . }} }
  minReplicas: {{ include "millrace.replicas" . }}
  maxReplicas: {{ .Values.autoscaling.max }}
  metrics:
    {{- if or .Values.extraContainers .Values.extraInitContainers }}
    # A sidecar would dilute the server's load, or stop the autoscaler if it requests no CPU.
    - type: ContainerResource
      containerResource:
        container: millrace
    {{- else }}
    - type: Resource
      resource:
    {{- end }}
        name: cpu
        target: { type: Utilization, averageUtilization: {{ .Values.autoscaling.cpu }} }
    {{- range .Values.autoscaling.metrics }}
    - {{ toJson . }}
    {{- end }}
  behavior: {{ toJson .Values.autoscaling.behavior }}
{{- end }}
