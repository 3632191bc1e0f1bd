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
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: MILLRACE_DATA, value: /data }
            - { name: MILLRACE_HOST, value: 0.0.0.0 }
            - { name: MILLRACE_HTTP_PORT, value: "{{ $ports.http }},{{ $ports.console }}" }
            - { name: MILLRACE_KAFKA_PORT, value: "{{ $ports.kafka }}" }
            - { name: MILLRACE_MEMORY, value: {{ .Values.memory }} }
            - { name: MILLRACE_CONTAINERS, value: "{{ .Values.containers }}" }
            {{- if .Values.bucket }}
            - { name: MILLRACE_ADVERTISE, value: {{ .Values.advertise | default (print "$(POD_NAME)." (include "millrace.podDomain" .)) | quote }} }
            - { name: MILLRACE_CLUSTER, value: archive }
            - { name: MILLRACE_ARCHIVE, value: {{ quote .Values.bucket }} }
            - { name: MILLRACE_NODE_NAME, value: $(POD_NAME) }
            # Nodes reach each other without DNS. The brackets allow an IPv6 address.
            - { name: MILLRACE_PEER_HOST, value: "[$(POD_IP)]" }
            - { name: MILLRACE_DRAIN_TIME, value: {{ .Values.drainSeconds }}s }
            {{- else }}
            - { name: MILLRACE_ADVERTISE, value: {{ .Values.advertise | default (include "millrace.host" .) | quote }} }
            {{- end }}
            {{- with .Values.s3.region }}
            - { name: AWS_REGION, value: {{ quote . }} }
            {{- end }}
            {{- with .Values.s3.endpoint }}
            - { name: AWS_ENDPOINT_URL, value: {{ quote . }} }
            {{- end }}
            {{- if .Values.auth.enabled }}
            - { name: MILLRACE_USERS, value: /etc/millrace/auth/users }
            {{- else }}
            - { name: MILLRACE_INSECURE, value: "true" }
            - { name: MILLRACE_HTTP_HOST, value: {{ include "millrace.httpHosts" . | quote }} }
            {{- end }}
            {{- if .Values.tls.secret }}
            - { name: MILLRACE_TLS_CERT, value: /etc/millrace/tls/tls.crt }
            - { name: MILLRACE_TLS_KEY, value: /etc/millrace/tls/tls.key }
            {{- end }}
            {{- if .Values.tls.mutual }}
            - { name: MILLRACE_TLS_CLIENT_CA, value: /etc/millrace/tls/ca.crt }
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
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
