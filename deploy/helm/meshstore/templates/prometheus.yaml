{{- define "meshstore.monitoring" }}
  namespace: {{ toJson .Release.Namespace }}
  labels: {{- merge (dict "app.kubernetes.io/name" "meshstore") .Values.prometheus.labels .Values.commonLabels | toYaml | nindent 4 }}
  {{- with .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if .Values.prometheus.podMonitors }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: meshstore-servers
  {{- template "meshstore.monitoring" . }}
spec:
  selector:
    matchLabels: {{ template "meshstore.selector" }}
  podMetricsEndpoints:
  - port: metrics
    relabelings:
    - {action: replace, targetLabel: job, replacement: meshstore-server}
    - {action: replace, targetLabel: member, sourceLabels: [__meta_kubernetes_pod_name]}
  {{- range list "conditions" "objectives" }}
  - port: metrics
    path: /v1/prometheus/{{ . }}
    relabelings:
    - {action: replace, targetLabel: job, replacement: meshstore-{{ . }} }
    # These series are about the whole mesh, and have a label "namespace" of their own.
    - {action: labeldrop, regex: namespace|pod|container|endpoint}
  {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: meshstore-proxies
  {{- template "meshstore.monitoring" . }}
spec:
  namespaceSelector: {any: true}
  # Only the container of a proxy has this port.
  selector: {}
  podMetricsEndpoints:
  - port: meshstore-stats
    path: /stats/prometheus
    relabelings:
    - {action: replace, targetLabel: job, replacement: meshstore-proxy}
    - {action: replace, targetLabel: workload, sourceLabels: [__meta_kubernetes_pod_name]}
  {{- if .Values.nodeAgent.enabled }}
  # A proxy of the node agent has no container. Without the label "container", the targets of a pod's containers become one.
  - path: /stats/prometheus
    relabelings:
    - {action: keep, sourceLabels: [__meta_kubernetes_pod_annotation_meshstore_io_proxy], regex: node}
    - {action: replace, targetLabel: __address__, sourceLabels: [__meta_kubernetes_pod_ip], replacement: "$1:15021"}
    - {action: replace, targetLabel: __address__, sourceLabels: [__meta_kubernetes_pod_ip], regex: "(.*:.*)", replacement: "[$1]:15021"}
    - {action: labeldrop, regex: container}
    - {action: replace, targetLabel: job, replacement: meshstore-proxy}
    - {action: replace, targetLabel: workload, sourceLabels: [__meta_kubernetes_pod_name]}
  {{- end }}
{{- end }}
{{- if .Values.prometheus.rules }}
{{- if not .Values.prometheus.podMonitors }}{{ fail "prometheus.rules needs prometheus.podMonitors, whose jobs the rules name" }}{{ end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: meshstore
  {{- template "meshstore.monitoring" . }}
spec: {{- .Files.Get "files/rules.yaml" | nindent 2 }}
{{- end }}
