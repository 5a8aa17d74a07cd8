# Leaves the number of pods to `kubectl scale`: applying the manifests no longer changes it.
# A StatefulSet that was applied without this component needs one command first: see the end of k8s/README.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [autoscaler.yaml]
patches:
  - target: { kind: StatefulSet, name: althing }
    patch: |
      - { op: remove, path: /spec/replicas }
