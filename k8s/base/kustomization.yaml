# A cluster of three nodes. Needs the secrets `althing-tls` and `althing-cluster`: k8s/README.md says how to make
# them. Set namespace, image, domains and the components in an overlay.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
labels:
  - pairs:
      app.kubernetes.io/name: althing
      app.kubernetes.io/part-of: althing
    includeTemplates: true
resources:
  - serviceaccount.yaml
  - services.yaml
  - statefulset.yaml
  - poddisruptionbudget.yaml
  - networkpolicy.yaml
# Its name bears a hash of its contents: a change restarts the pods one by one.
configMapGenerator:
  - name: althing-config
    files: [althing.toml]
    options:
      # Pods that are not replaced yet still need the old one, so Argo CD must not prune it.
      annotations:
        argocd.argoproj.io/sync-options: Prune=false
        argocd.argoproj.io/compare-options: IgnoreExtraneous
images:
  - name: althing
    newTag: "0.10.0"
