{{- if .Values.backup.schedule }}
{{- $name := include "millrace.name" . }}
{{- $isCluster := include "millrace.isCluster" . }}
{{- $backup := .Values.backup }}
{{- $credentials := and (not $backup.secret) (not $backup.serviceAccount) .Values.s3.credentialsFileSecret }}
{{- $args := list "backup" ($backup.bucket | default "/backup") (print "--keep=" $backup.keep) }}
{{- /* The command must find the storage as the servers do, but takes none of their other flags. */}}
{{- $flags := empty $isCluster | ternary "s3-[a-z-]+" "cluster|archive|config|s3-[a-z-]+|bookkeeper-(quorum|tls-[a-z]+)" }}
{{- $isOfStorage := false }}
{{- range .Values.extraArgs }}
{{- if hasPrefix "-" . }}{{ $isOfStorage = regexMatch (print "^--(" $flags ")(=|$)") . }}{{ end }}
{{- if $isOfStorage }}{{ $args = append $args . }}{{ end }}
{{- end }}
{{- if not $isCluster }}
{{- $args = append $args "--data=/data" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* A CronJob's name has at most 52 characters. */}}
  {{- $metadata := include "millrace.metadata" (list . "") | fromYaml }}
  {{- set $metadata "name" (print (trunc 45 $name | trimSuffix "-") "-backup") | toYaml | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    {{- with .Values.commonLabels }}
    metadata: { labels: {{ toJson . }} }
    {{- end }}
    spec:
      # Each attempt skips the chunks that the previous one has copied.
      backoffLimit: 3
      template:
        metadata:
          # With the servers' name, the Services would send clients to this pod.
          labels:
            {{- merge (dict "app.kubernetes.io/name" (print .Chart.Name "-backup")) (include "millrace.selector" . | fromYaml) .Values.podLabels .Values.commonLabels | toYaml | nindent 12 }}
          {{- with $backup.podAnnotations }}
          annotations: {{ toJson . }}
          {{- end }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ coalesce $backup.serviceAccount .Values.serviceAccount.name $name }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext: {{ toJson .Values.podSecurityContext }}
          {{- range $key, $value := pick .Values "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" }}
          {{- with $value }}
          {{ $key }}: {{ toJson . }}
          {{- end }}
          {{- end }}
          {{- if not $isCluster }}
          # The volume, and the server's socket in it, are usable only on the server's machine.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {{ include "millrace.selector" . | fromYaml | toJson }}
          {{- else if (.Values.affinity).nodeAffinity }}
          affinity: {{ pick .Values.affinity "nodeAffinity" | toJson }}
          {{- end }}
          containers:
            - name: backup
              image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args: {{ toJson $args }}
              env:
                {{- include "millrace.env" . | nindent 16 }}
              {{- with $backup.secret | default (empty $backup.serviceAccount | ternary .Values.s3.secret "") }}
              envFrom:
                - secretRef: { name: {{ quote . }} }
              {{- end }}
              securityContext: {{ toJson .Values.securityContext }}
              resources: {{ toJson $backup.resources }}
              volumeMounts:
                {{- if not $isCluster }}
                - { name: data, mountPath: /data }
                {{- end }}
                {{- if $credentials }}
                - { name: s3, mountPath: /etc/millrace/s3, readOnly: true }
                {{- end }}
                {{- if $backup.existingClaim }}
                - { name: backup, mountPath: /backup }
                {{- end }}
                {{- if .Values.postgres.caSecret.name }}
                - { name: postgres, mountPath: /etc/millrace/postgres, readOnly: true }
                {{- end }}
                {{- range .Values.extraVolumeMounts }}
                - {{ toJson . }}
                {{- end }}
          volumes:
            {{- if not $isCluster }}
            - { name: data, persistentVolumeClaim: { claimName: {{ .Values.persistence.existingClaim | default (print "data-" $name "-0") | quote }} } }
            {{- end }}
            {{- with $credentials }}
            - { name: s3, secret: { secretName: {{ quote . }} } }
            {{- end }}
            {{- with $backup.existingClaim }}
            - { name: backup, persistentVolumeClaim: { claimName: {{ quote . }} } }
            {{- end }}
            {{- if .Values.postgres.caSecret.name }}
            - {{ include "millrace.postgresVolume" . }}
            {{- end }}
            {{- range .Values.extraVolumes }}
            - {{ toJson . }}
            {{- end }}
{{- end }}
