{{- /* Refuses combinations of values that cannot work. values.schema.json checks the other values one by one. */ -}}
{{- $replicas := include "millrace.replicas" . | int }}
{{- $max := int .Values.autoscaling.max }}
{{- $containers := int .Values.containers }}
{{- $hasPostgres := include "millrace.hasPostgres" . }}
{{- $isCluster := include "millrace.isCluster" . }}
{{- with .Values }}
{{- /* The schema has no pattern for a value that may hold a secret, because its error would print the value. */}}
{{- if and .postgres.url (not (regexMatch "^postgres(ql)?://" .postgres.url)) }}
{{- fail "postgres.url must look like postgres://USER@HOST:5432/DATABASE" }}
{{- end }}
{{- if regexMatch "(?is)^[a-z]+://([^?]*:[^?]*@|[^/]*:.*@)|password=" .postgres.url }}
{{- fail "postgres.url has a password, which everybody who can list pods would see. Move it to postgres.passwordSecret, or the whole URL to postgres.urlSecret" }}
{{- end }}
{{- if hasPrefix "postgres" .bucket }}
{{- fail "bucket names a database. Set postgres.url or postgres.urlSecret.name instead" }}
{{- end }}
{{- range $name, $url := dict "bucket" .bucket "backup.bucket" .backup.bucket }}
{{- if and $url (not (regexMatch "^(s3|az|gs)://[\\w.-]+(/[^@?#;]*)?$" $url)) }}
{{- fail (printf "%s must look like s3://BUCKET/PREFIX, or the same with az:// or gs://, without credentials or a query" $name) }}
{{- end }}
{{- end }}
{{- if and .s3.endpoint (not (regexMatch "^https?://[^@?#]+$" .s3.endpoint)) }}
{{- fail "s3.endpoint must look like https://HOST:PORT, without credentials or a query. Put the keys into s3.secret" }}
{{- end }}
{{- if and .azure.account (not (regexMatch "^[a-z0-9]{3,24}$" .azure.account)) }}
{{- fail "azure.account must be the name of a storage account: 3 to 24 lowercase letters and digits" }}
{{- end }}
{{- $secrets := dict "postgres.passwordSecret.name" .postgres.passwordSecret.name "postgres.urlSecret.name" .postgres.urlSecret.name "postgres.caSecret.name" .postgres.caSecret.name "s3.secret" .s3.secret "s3.credentialsFileSecret" .s3.credentialsFileSecret "auth.secret" .auth.secret "tls.secret" .tls.secret "ingress.tlsSecret" .ingress.tlsSecret "backup.secret" .backup.secret }}
{{- range $name, $secret := $secrets }}
{{- if and $secret (not (regexMatch "^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$" $secret)) }}
{{- fail (printf "%s must be the name of a Secret, not its content. Create one with kubectl create secret" $name) }}
{{- end }}
{{- end }}
{{- if and .postgres.url .postgres.urlSecret.name }}
{{- fail "postgres.urlSecret would override postgres.url. Remove one of them" }}
{{- end }}
{{- if and (not $hasPostgres) (or .postgres.passwordSecret.name .postgres.caSecret.name) }}
{{- fail "postgres has a password or a CA, but no database. Set postgres.url or postgres.urlSecret.name" }}
{{- end }}
{{- $extraArgs := join " " .extraArgs }}
{{- $hasOwnBackEnd := regexMatch "--cluster[= ]" $extraArgs }}
{{- if or (regexMatch "postgres(ql)?://" $extraArgs) (and $hasPostgres $hasOwnBackEnd) }}
{{- fail "extraArgs must not name or override the database. Set only postgres.url or postgres.urlSecret.name" }}
{{- end }}
{{- if include "millrace.hasSecret" $extraArgs }}
{{- fail "extraArgs has a password, a token or a key, which everybody who can list pods would see. Set that flag's variable in extraEnv, with valueFrom.secretKeyRef" }}
{{- end }}
{{- range $index, $variable := .extraEnv }}
{{- if include "millrace.hasSecret" (print $variable.name "=" ($variable.value | default "")) }}
{{- fail (printf "extraEnv[%d] has a password, a token or a key, which everybody who can list pods would see. Use valueFrom.secretKeyRef" $index) }}
{{- end }}
{{- end }}
{{- if and (regexMatch "^(az|gs):" .bucket) (not $hasPostgres) (not $hasOwnBackEnd) }}
{{- fail "A bucket in Azure or Google Cloud cannot hold a cluster's journals. Also set postgres.url or postgres.urlSecret.name" }}
{{- end }}
{{- if and (or (hasPrefix "az:" .bucket) (hasPrefix "az:" .backup.bucket)) (not .azure.account) }}
{{- fail "An az:// URL names only the container. Set azure.account to its storage account" }}
{{- end }}
{{- if and (not $isCluster) (gt $replicas 1) }}
{{- fail (printf "replicas is %d, but there is no bucket or database, so each pod would be a separate store. Set postgres.url or bucket=s3://NAME" $replicas) }}
{{- end }}
{{- if and (not $isCluster) $max }}
{{- fail "autoscaling needs a bucket or a database, because a single server cannot share its volume. Set postgres.url or bucket=s3://NAME" }}
{{- end }}
{{- if gt (max $replicas $max) $containers }}
{{- fail (printf "%s is %d, but the store has only %d containers, so some pods would have no work. Lower it, or raise containers for a new store" (gt $max $replicas | ternary "autoscaling.max" "replicas") (max $replicas $max) $containers) }}
{{- end }}
{{- if and $max (lt $max $replicas) }}
{{- fail (printf "autoscaling.max is %d, which is below the minimum of %d pods. Raise it, or lower replicas" $max $replicas) }}
{{- end }}
{{- if and $max (not (or ((.resources).requests).cpu ((.resources).limits).cpu)) }}
{{- fail "autoscaling compares CPU use with the request, but there is none. Set resources.requests.cpu" }}
{{- end }}
{{- if and (not .auth.enabled) (ne .service.type "ClusterIP") }}
{{- fail (printf "service.type=%s exposes the server, and auth.enabled=false would give every client full access. Set auth.enabled=true, or service.type=ClusterIP" .service.type) }}
{{- end }}
{{- if and (not .auth.enabled) .auth.secret }}
{{- fail "auth.secret has no effect with auth.enabled=false. Remove one of them" }}
{{- end }}
{{- if and .advertise (eq .service.type "NodePort") }}
{{- fail "advertise cannot send clients to a NodePort, whose ports differ from the server's. Use service.type=LoadBalancer" }}
{{- end }}
{{- if lt (include "millrace.memoryMiB" $ | int) 16 }}
{{- fail "memory must be at least 16MiB" }}
{{- end }}
{{- if and (not .backup.schedule) (or .backup.bucket .backup.existingClaim) }}
{{- fail "backup has a destination, but would never run. Set backup.schedule, such as \"0 3 * * *\"" }}
{{- end }}
{{- if and .backup.schedule (eq (empty .backup.bucket) (empty .backup.existingClaim)) }}
{{- fail "backup.schedule needs exactly one destination. Set backup.existingClaim or backup.bucket" }}
{{- end }}
{{- if and .backup.bucket (hasPrefix (print (trimSuffix "/" .bucket) "/") (print .backup.bucket "/")) }}
{{- fail "backup.bucket is inside the cluster's own prefix. Choose another bucket" }}
{{- end }}
{{- if and .backup.schedule (not $isCluster) (not .persistence.enabled) }}
{{- fail "A backup reads the server's volume, but there is none. Set persistence.enabled=true" }}
{{- end }}
{{- if and .ingress.enabled (not .auth.enabled) }}
{{- fail "An Ingress exposes the server, and auth.enabled=false would give every visitor full access. Set auth.enabled=true" }}
{{- end }}
{{- if and .ingress.tlsSecret (not .ingress.hosts) }}
{{- fail "ingress.tlsSecret needs the names that its certificate is for. Set ingress.hosts" }}
{{- end }}
{{- if and .s3.secret .s3.credentialsFileSecret }}
{{- fail "s3.secret would override s3.credentialsFileSecret. Remove one of them" }}
{{- end }}
{{- if and .s3.kmsKey (eq .s3.encryption "AES256") }}
{{- fail "s3.kmsKey has no effect with AES256. Set s3.encryption=aws:kms" }}
{{- end }}
{{- if and .networkPolicy.enabled $isCluster (not .networkPolicy.egress) }}
{{- fail "networkPolicy.egress is empty, so the pods could not reach the bucket or the database. Add a rule for it" }}
{{- end }}
{{- $taken := append (include "millrace.ports" $ | fromYaml | values | toStrings) "12346" }}
{{- range .kafkaListeners }}
{{- if or (has (toString .port) $taken) (has .name $taken) }}
{{- fail (printf "The Kafka listener %s needs a name and a port of its own" .name) }}
{{- end }}
{{- $taken = concat $taken (list (toString .port) .name) }}
{{- if and (gt (max $replicas $max) 1) (not (contains "$(" .advertise)) }}
{{- fail (printf "The Kafka listener %s advertises the same address for all pods. Put $(POD_NAME) or $(POD_IP) in it" .name) }}
{{- end }}
{{- if and (not $.Values.auth.enabled) (eq ((.service).type | default "") "LoadBalancer") }}
{{- fail (printf "The Kafka listener %s exposes the server, and auth.enabled=false would give every client full access. Set auth.enabled=true" .name) }}
{{- end }}
{{- end }}
{{- if and .tls.mutual (not .tls.secret) }}
{{- fail "tls.mutual needs a certificate. Set tls.secret" }}
{{- end }}
{{- if and $isCluster (gt (max $replicas $max) 1) .advertise (not (contains "$(" .advertise)) }}
{{- fail "advertise is the same for all pods, but clients must reach each pod by itself. Put $(POD_NAME) or $(POD_IP) in it" }}
{{- end }}
{{- end }}
{{- /* An upgrade to another bucket would succeed, and continue with an empty store. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "millrace.name" .) }}
{{- $live := dict "MILLRACE_ARCHIVE" "" }}
{{- /* The chart's own variables come before extraEnv, which may give a single server an archive. */}}
{{- $env := (first .spec.template.spec.containers).env }}
{{- range reverse $env }}{{ $_ := set $live .name .value }}{{ end }}
{{- $bucket := hasKey $live "MILLRACE_CLUSTER" | ternary $live.MILLRACE_ARCHIVE "" }}
{{- if ne $bucket $.Values.bucket }}
{{- fail (printf "bucket is %q, but this release has %q. An upgrade does not move data. Keep the value, or uninstall the release first" $.Values.bucket $bucket) }}
{{- end }}
{{- /* The database's URL may change: it has the address, and may be in a Secret. */}}
{{- $hadPostgres := and (hasKey $live "MILLRACE_CLUSTER") (ne (toString $live.MILLRACE_CLUSTER) "archive") }}
{{- if eq $hadPostgres (empty $hasPostgres) }}
{{- fail (printf "This release runs %s PostgreSQL. An upgrade does not move data. Keep the values of postgres, or restore a backup into a new release" (ternary "on" "without" $hadPostgres)) }}
{{- end }}
{{- if and $isCluster (or (eq (hasKey $live "MILLRACE_INSECURE") $.Values.auth.enabled) (eq (hasKey $live "MILLRACE_TLS_CERT") (empty $.Values.tls.secret))) }}
{{- fail "All pods of a cluster must agree on whether TLS and authentication are on, so an upgrade cannot change that. Uninstall the release and install it again. The data stays" }}
{{- end }}
{{- if ne $live.MILLRACE_CONTAINERS (toString $containers) }}
{{- fail (printf "containers is %d, but the store was created with %s. That cannot be changed" $containers $live.MILLRACE_CONTAINERS) }}
{{- end }}
{{- end }}
