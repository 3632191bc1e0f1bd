{{- $name := include "millrace.name" . }}
{{- $image := print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) }}
{{- $ports := include "millrace.ports" . | fromYaml }}
{{- $hasVolume := and (not .Values.bucket) .Values.persistence.enabled }}
{{- $hasClaim := and $hasVolume (not .Values.persistence.existingClaim) }}
{{- $scheme := empty .Values.tls.secret | ternary "HTTP" "HTTPS" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "millrace.metadata" (list . "") | nindent 2 }}
spec:
  serviceName: {{ $name }}-pods
  {{- if not .Values.autoscaling.max }}
  replicas: {{ include "millrace.replicas" . }}
  {{- end }}
  # There is no quorum, so no pod has to wait for another. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "millrace.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "millrace.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      # SIGTERM starts the drain. A pod that is killed before it ends loses nothing.
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 35 }}
      serviceAccountName: {{ .Values.serviceAccount.name | default $name }}
      automountServiceAccountToken: false
      # Service links would set MILLRACE_* variables, which the server reads as settings.
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" }}
      {{- with $value }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- if and .Values.bucket .Values.dnsCacheSeconds (not .Values.advertise) }}
      # A node gets containers as soon as it joins. By then, clients must resolve its name to the new address.
      initContainers:
        - name: wait-for-dns
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [node, -e, "process.on('SIGTERM', () => process.exit()); setTimeout(() => {}, {{ .Values.dnsCacheSeconds }}000)"]
          securityContext: {{ toJson .Values.securityContext }}
          resources: {{ include "millrace.resources" . }}
      {{- end }}
      containers:
        - name: millrace
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: {{ prepend .Values.extraArgs "serve" | toJson }}
          env:
            {{- include "millrace.env" . | nindent 12 }}
          {{- with .Values.s3.secret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            {{- range $port, $number := $ports }}
            - { name: {{ $port }}, containerPort: {{ $number }} }
            {{- end }}
            {{- if .Values.bucket }}
            - { name: peer, containerPort: 12346 }
            {{- end }}
          # Recovery takes longer for a larger store, so allow 10 minutes.
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          securityContext: {{ toJson .Values.securityContext }}
          resources: {{ include "millrace.resources" . }}
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if .Values.auth.enabled }}
            - { name: auth, mountPath: /etc/millrace/auth, readOnly: true }
            {{- end }}
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: /etc/millrace/tls, readOnly: true }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- if not $hasVolume }}
        - { name: data, emptyDir: {} }
        {{- else if not $hasClaim }}
        - { name: data, persistentVolumeClaim: { claimName: {{ quote .Values.persistence.existingClaim }} } }
        {{- end }}
        {{- if .Values.auth.enabled }}
        - name: auth
          secret:
            secretName: {{ include "millrace.usersSecret" . | quote }}
            items: [{ key: users, path: users }]
        {{- end }}
        {{- with .Values.tls.secret }}
        - { name: tls, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  {{- if $hasClaim }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
  {{- end }}
