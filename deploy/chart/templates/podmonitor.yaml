{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- $metadata := include "millrace.metadata" (list . "") | fromYaml }}
  {{- merge $metadata (dict "labels" .Values.podMonitor.labels) | toYaml | nindent 2 }}
spec:
  # deploy/prometheus-alerts.yaml expects the job "millrace".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "millrace.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- if .Values.backup.schedule }}
      # The alert MillraceBackupMissing watches only the targets with this label.
      relabelings:
        - { action: replace, targetLabel: backup, replacement: {{ include "millrace.name" . | quote }} }
      {{- end }}
      {{- if .Values.auth.enabled }}
      authorization:
        credentials: { name: {{ include "millrace.usersSecret" . | quote }}, key: metrics-token }
      {{- end }}
      {{- if .Values.tls.secret }}
      scheme: https
      tlsConfig: {{ merge (dict) .Values.podMonitor.tlsConfig (dict "serverName" (include "millrace.host" .)) | toJson }}
      {{- end }}
{{- end }}
