# Each pod issues its own certificate, so new pods need nothing. The Secret `althing-cluster` must have ca.pem and ca.key.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: althing
      spec:
        template:
          spec:
            containers:
              - name: althing
                env:
                  - { name: ALTHING__CLUSTER__CA_KEY, value: /etc/althing/cluster/ca.key }
                  - { name: ALTHING__CLUSTER__CERTIFICATE, $patch: delete }
                  - { name: ALTHING__CLUSTER__KEY, $patch: delete }
