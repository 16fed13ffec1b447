{{/*
`meshstore install` renders these templates too, except hooks.yaml. It has only those of Helm's functions that
control/kubernetes/src/install/chart.rs lists.
*/}}

{{/* The labels and annotations in the metadata of an object. */}}
{{- define "meshstore.common" }}
  labels: {{- merge (dict "app.kubernetes.io/name" "meshstore") .Values.commonLabels | toYaml | nindent 4 }}
  {{- with .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* The metadata of a namespaced object with the name meshstore. */}}
{{- define "meshstore.metadata" }}
  name: meshstore
  namespace: {{ toJson .Release.Namespace }}
  {{- template "meshstore.common" . }}
{{- end }}

{{- define "meshstore.selector" }}{app.kubernetes.io/name: meshstore, app.kubernetes.io/component: server}{{ end }}

{{/* The permissions that the value rbac.namespaces confines: reading Secrets, and deploying gateways. */}}
{{- define "meshstore.namespacedRules" }}
- {apiGroups: [""], resources: [secrets], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [serviceaccounts, services], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [apps], resources: [deployments], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [autoscaling], resources: [horizontalpodautoscalers], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, list, watch, create, patch, delete]}
{{- end }}

{{/* How the API server calls a webhook. Takes a list of the namespace and the path. The servers set the caBundle. */}}
{{- define "meshstore.webhook" }}
  clientConfig:
    service: {namespace: {{ index . 0 | toJson }}, name: meshstore, port: 443, path: {{ index . 1 }} }
  sideEffects: None
  admissionReviewVersions: [v1]
{{- end }}
