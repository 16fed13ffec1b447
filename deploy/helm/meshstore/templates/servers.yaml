{{- $image := or .Values.image (print "meshstore:" .Chart.AppVersion) }}
{{- $backup := .Values.backup }}
{{- $usesBucket := or $backup.url $backup.restoreFrom }}
{{- $kek := or .Values.kek dict }}
{{- $server := .Values.server -}}
apiVersion: v1
kind: Service
metadata:
  name: meshstore
  namespace: {{ toJson .Release.Namespace }}
  labels: {{- merge (dict "app.kubernetes.io/name" "meshstore") .Values.commonLabels | toYaml | nindent 4 }}
  # The servers follow this annotation. Their flag --mtls only gives a new mesh its first mode.
  annotations: {{- merge (dict "meshstore.io/mtls" .Values.mtls) .Values.commonAnnotations | toYaml | nindent 4 }}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {{ template "meshstore.selector" }}
  ports:
  - {name: tls-mesh, port: 15012, targetPort: 15012, protocol: TCP}
  - {name: tls-webhooks, port: 443, targetPort: 15017, protocol: TCP}
---
apiVersion: v1
kind: Service
metadata:
  name: meshstore-dashboard
  namespace: {{ toJson .Release.Namespace }}
  {{- template "meshstore.common" . }}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {{ template "meshstore.selector" }}
  ports:
  - {name: http, port: 15016, targetPort: 15016, protocol: TCP}
---
apiVersion: v1
kind: Service
metadata:
  name: meshstore-peers
  namespace: {{ toJson .Release.Namespace }}
  {{- template "meshstore.common" . }}
spec:
  clusterIP: None
  # A server is ready only once it has reached a quorum, by the names that this Service gives to the pods.
  publishNotReadyAddresses: true
  selector: {{ template "meshstore.selector" }}
  ports:
  - {name: tls-peer, port: 2380, targetPort: 2380, protocol: TCP}
{{- if or .Values.nodeAgent.enabled $server.priorityClassName }}
---
# GKE admits pods of these priority classes only in a namespace with a quota for them. The limit exceeds the nodes of any cluster.
apiVersion: v1
kind: ResourceQuota
metadata: {{- template "meshstore.metadata" . }}
spec:
  hard: {pods: 1M}
  scopeSelector:
    matchExpressions:
    - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
{{- end }}
{{- if $server.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- template "meshstore.metadata" . }}
spec:
  maxUnavailable: {{ $server.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{ template "meshstore.selector" }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meshstore
  namespace: {{ toJson .Release.Namespace }}
  labels: {{- merge (dict "app.kubernetes.io/name" "meshstore") .Values.commonLabels | toYaml | nindent 4 }}
  {{- /* At the next upgrade, checks.yaml compares these with its values. */}}
  {{- $storage := print "storageSize=" .Values.storageSize ",storageClass=" (or .Values.storageClass "") }}
  {{- $installed := dict "meshstore.io/storage" $storage }}
  {{- if .Values.ca.issuer }}{{ $installed = merge $installed (dict "meshstore.io/ca-issuer" .Values.ca.issuer) }}{{ end }}
  annotations: {{- merge $installed .Values.commonAnnotations | toYaml | nindent 4 }}
spec:
  # The pod template does not depend on this number, so adding servers restarts none.
  replicas: {{ .Values.servers }}
  serviceName: meshstore-peers
  # After all servers have stopped, none gets ready before a second one runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ template "meshstore.selector" }}
  template:
    metadata:
      {{- $selected := dict "app.kubernetes.io/name" "meshstore" "app.kubernetes.io/component" "server" }}
      labels: {{- merge (dict "sidecar.istio.io/inject" "false") $selected $server.podLabels .Values.commonLabels | toYaml | nindent 8 }}
      {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381" }}
      annotations: {{- merge dict $server.podAnnotations .Values.commonAnnotations $scrape | toYaml | nindent 8 }}
    spec:
      serviceAccountName: meshstore
      # Service links would set MESHSTORE_PORT, which the server would take for a flag.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        {{- if ne .Values.platform "openshift" }}
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        {{- end }}
        # Otherwise each start would make the private keys group-readable.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $field := list "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
      {{- with index $server $field }}
      {{ $field }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      affinity:
        {{- $affinity := or $server.affinity dict }}
        {{- range $kind, $rules := $affinity }}
        {{ $kind }}: {{ toJson $rules }}
        {{- end }}
        {{- if not (pick $affinity "podAntiAffinity") }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
          - weight: 100
            podAffinityTerm:
              topologyKey: {{ . }}
              labelSelector:
                matchLabels: {{ template "meshstore.selector" }}
          {{- end }}
        {{- end }}
      containers:
      - name: server
        image: {{ toJson $image }}
        {{- with .Values.imagePullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        args:
        - server
        - --name=$(POD_NAME)
        - --data-dir={{ if $kek.volume }}/var/lib/meshstore/{{ end }}data
        - --mtls={{ .Values.mtls }}
        - --listen-mesh-addr=[::]:15012
        # The control plane port is advertised at this host, too.
        - --initial-advertise-peer-urls=https://$(POD_NAME).meshstore-peers.{{ .Release.Namespace }}.svc:2380
        - --listen-dashboard-addr=[::]:15016
        - --listen-metrics-urls=http://[::]:2381
        - --kubernetes
        - {{ print "--kubernetes-image=" $image | toJson }}
        - --kubernetes-namespace={{ .Release.Namespace }}
        - --kubernetes-token-file=/var/run/meshstore/token
        {{- $proxies := pick .Values "imagePullPolicy" "imagePullSecrets" "istioInjection" "sidecar" "gateway" "rbac" }}
        {{- $proxies = merge $proxies (dict "nodeAgent" (pick .Values.nodeAgent "enabled" "istioAmbient")) }}
        - {{ toJson $proxies | print "--kubernetes-proxies=" | toJson }}
        {{- with .Values.clusterDomain }}
        - {{ print "--kubernetes-domain=" . | toJson }}
        {{- end }}
        {{- if .Values.prometheus.podMonitors }}
        - --open-alert-metrics
        {{- end }}
        {{- if .Values.ca.issuer }}
        - {{ print "--ca-issuer=" .Values.ca.issuer | toJson }}
        - {{ print "--ca-duration=" .Values.ca.duration | toJson }}
        {{- end }}
        {{- with .Values.jwtIssuer }}
        - {{ print "--jwt-issuer=" . | toJson }}
        {{- end }}
        {{- if $backup.url }}
        - {{ print "--backup-url=" $backup.url | toJson }}
        - {{ print "--backup-interval=" $backup.interval | toJson }}
        - {{ print "--backup-retention=" $backup.retention | toJson }}
        {{- end }}
        {{- with $backup.restoreFrom }}
        - {{ print "--restore-from=" . | toJson }}
        {{- end }}
        {{- if $usesBucket }}
        - --backup-passphrase-file=/var/run/backup/passphrase
        {{- end }}
        {{- range $server.extraArgs }}
        - {{ toJson . }}
        {{- end }}
        env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        {{- if $kek.volume }}
        # Unlike a flag, this also reaches the commands that `kubectl exec` runs.
        - {name: ETCD_KEK_FILE, value: "{{ range $index, $file := or $kek.files (list "kek") }}{{ if $index }},{{ end }}/var/run/kek/{{ $file }}{{ end }}"}
        {{- end }}
        {{- if $usesBucket }}
        # A missing Secret fails the backups, and must not keep the control plane from starting.
        envFrom: [{secretRef: {name: {{ toJson $backup.secretName }}, optional: true}}]
        {{- end }}
        # Commands that `kubectl exec` runs find credentials/ there. With a key-encryption key, those stay off the disk.
        workingDir: {{ if $kek.volume }}/var/run/admin{{ else }}/var/lib/meshstore{{ end }}
        ports:
        - {name: mesh, containerPort: 15012, protocol: TCP}
        - {name: peer, containerPort: 2380, protocol: TCP}
        - {name: dashboard, containerPort: 15016, protocol: TCP}
        - {name: webhooks, containerPort: 15017, protocol: TCP}
        - {name: metrics, containerPort: 2381, protocol: TCP}
        {{- with $server.resources }}
        resources: {{- toYaml . | nindent 10 }}
        {{- end }}
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        # A server that repairs a large state opens its ports only afterwards.
        startupProbe: {httpGet: {path: /readyz, port: 2381}, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 3600}
        readinessProbe: {httpGet: {path: /readyz, port: 2381}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3}
        livenessProbe: {httpGet: {path: /livez, port: 2381}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 8}
        # The API server keeps calling the webhooks of a terminating pod until its endpoint is removed. Such a call would fail.
        lifecycle: {preStop: {sleep: {seconds: 5}}}
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - {name: data, mountPath: /var/lib/meshstore}
        - {name: token, mountPath: /var/run/meshstore, readOnly: true}
        {{- if $usesBucket }}
        - {name: backup, mountPath: /var/run/backup, readOnly: true}
        {{- end }}
        {{- if $kek.volume }}
        - {name: kek, mountPath: /var/run/kek, readOnly: true}
        - {name: admin, mountPath: /var/run/admin}
        {{- end }}
      volumes:
      {{- if $kek.volume }}
      - {{ merge (dict "name" "kek") $kek.volume | toJson }}
      - {name: admin, emptyDir: {medium: Memory}}
      {{- end }}
      {{- if $usesBucket }}
      - {name: backup, secret: {secretName: {{ toJson $backup.secretName }}, optional: true}}
      {{- end }}
      - name: token
        projected:
          sources:
          - serviceAccountToken: {audience: meshstore.io, expirationSeconds: 3600, path: token}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ toJson .Values.storageSize }} }}
      {{- with .Values.storageClass }}
      storageClassName: {{ toJson . }}
      {{- end }}
