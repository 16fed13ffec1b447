{{- define "meshstore.eastWest" }}
  name: east-west-gateway
  namespace: meshstore-east-west
  {{- template "meshstore.common" . }}
{{- end }}
{{- if .Values.eastWestGateway.enabled }}
{{- $own := .Values.eastWestGateway }}
{{- $gateway := .Values.gateway }}
{{- /* A pod needs the label istio to get the configuration of a gateway. */}}
{{- $selected := dict "app" "east-west-gateway" "istio" "meshstore-east-west" }}
apiVersion: v1
kind: Namespace
metadata:
  name: meshstore-east-west
  {{- template "meshstore.common" . }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- template "meshstore.eastWest" . }}
---
apiVersion: v1
kind: Service
metadata:
  name: east-west-gateway
  namespace: meshstore-east-west
  labels: {{- merge (dict "app.kubernetes.io/name" "meshstore") .Values.commonLabels | toYaml | nindent 4 }}
  annotations:
    # The servers read these three.
    meshstore.io/servers: {{ .Release.Namespace }}/meshstore:15012
    meshstore.io/cluster-name: {{ toJson .Values.clusterName }}
    meshstore.io/advertised-addresses: "{{ range $own.addresses }}{{ . }},{{ end }}"
    {{- range $name, $value := merge dict $own.service.annotations .Values.commonAnnotations }}
    {{ toJson $name }}: {{ toJson $value }}
    {{- end }}
spec:
  {{- range $field := list "type" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- with index $own.service $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector: {{ toJson $selected }}
  ports:
  - {name: tls, port: 15443, targetPort: 15443, protocol: TCP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- template "meshstore.eastWest" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ toJson $selected }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- template "meshstore.eastWest" . }}
spec:
  replicas: {{ $own.replicas }}
  selector:
    matchLabels: {{ toJson $selected }}
  template:
    metadata:
      labels: {{- merge (dict "meshstore.io/inject" "disabled" "sidecar.istio.io/inject" "false") $selected .Values.commonLabels | toYaml | nindent 8 }}
      {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "15021" "prometheus.io/path" "/stats/prometheus" }}
      annotations: {{- merge dict .Values.commonAnnotations $scrape | toYaml | nindent 8 }}
    spec:
      serviceAccountName: east-west-gateway
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $field := list "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- with index $gateway $field }}
      {{ $field }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      topologySpreadConstraints:
      - topologyKey: kubernetes.io/hostname
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {{ toJson $selected }}
      containers:
      # A test keeps this container equal to that of any other gateway.
      - name: meshstore-proxy
        image: {{ or .Values.image (print "meshstore:" .Chart.AppVersion) | toJson }}
        {{- with .Values.imagePullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        args:
        - proxy
        - gateway
        - --pod
        - --server=meshstore.{{ .Release.Namespace }}.svc:15012
        {{- with .Values.clusterDomain }}
        - {{ print "--cluster-domain=" . | toJson }}
        {{- end }}
        - --trust-bundle=/var/run/meshstore/identity/ca.crt
        - --token-file=/var/run/meshstore/identity/token
        - --state-dir=/var/run/meshstore/state/proxy
        - --name=$(POD_NAME)
        - --namespace=$(POD_NAMESPACE)
        - --service-account=$(SERVICE_ACCOUNT)
        - --address=$(POD_IP)
        env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: SERVICE_ACCOUNT, valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIPs}}}
        ports:
        - {name: meshstore-stats, containerPort: 15021, protocol: TCP}
        {{- with $gateway.resources }}
        resources: {{- toYaml . | nindent 10 }}
        {{- end }}
        securityContext:
          runAsNonRoot: true
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
        readinessProbe: {httpGet: {path: /ready, port: 15021}, periodSeconds: 2, timeoutSeconds: 3, failureThreshold: 10}
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - {name: meshstore-identity, mountPath: /var/run/meshstore/identity, readOnly: true}
        - {name: meshstore-state, mountPath: /var/run/meshstore/state}
      volumes:
      - name: meshstore-identity
        projected:
          sources:
          - serviceAccountToken: {audience: meshstore.io, expirationSeconds: 3600, path: token}
          - configMap: {name: meshstore-trust-bundle}
      - {name: meshstore-state, emptyDir: {medium: Memory}}
{{- end }}
