{{- /* They are templates, because Helm 4 applies the files of crds/ also over Istio's own CRDs. The webhook validates in place of a schema. */}}
{{- range (.Files.Get "files/kinds.yaml" | fromYaml).kinds }}
{{- if and .crd (index $.Values.crds .crd) (or (ne .crd "multicluster") $.Values.eastWestGateway.enabled) }}
{{- $kind := .kind }}
{{- $name := print .plural "." .group }}
{{- $known := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" $name }}
{{- if or (not $known) (eq (index (or $known.metadata.annotations dict) "meta.helm.sh/release-name" | print) $.Release.Name) }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: {{ $name }}
  labels: {{- merge (dict "app.kubernetes.io/name" "meshstore") $.Values.commonLabels | toYaml | nindent 4 }}
  {{- /* Deleting a CRD would delete all its resources. */}}
  {{- $keep := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
  annotations: {{- merge $keep $.Values.commonAnnotations | toYaml | nindent 4 }}
spec:
  group: {{ .group }}
  scope: {{ or .scope "Namespaced" }}
  names:
    kind: {{ .kind }}
    plural: {{ .plural }}
    categories: [meshstore]
    {{- with .shortNames }}
    shortNames: {{ toJson . }}
    {{- end }}
  versions:
  {{- range $index, $version := .versions }}
  - name: {{ $version }}
    served: true
    storage: {{ eq $index 0 }}
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
    subresources: {status: {}}
    additionalPrinterColumns:
    {{- if eq $kind "ServiceImport" }}
    - {name: Type, type: string, jsonPath: .spec.type}
    - {name: IP, type: string, jsonPath: '.spec.ips[0]'}
    {{- else if or (eq $kind "ClusterPeer") (eq $kind "ServiceExport") }}
    - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
    - {name: Reason, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
    - {name: Message, type: string, priority: 1, jsonPath: '.status.conditions[?(@.type=="Ready")].message'}
    {{- else }}
    - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
    - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
    {{- end }}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
