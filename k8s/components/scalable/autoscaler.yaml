# A StatefulSet without `replicas` begins with one pod. This autoscaler raises one or two pods to three, and leaves
# all other numbers alone, also 0. It needs no metrics server for that.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: althing
  labels:
    app.kubernetes.io/name: althing
    app.kubernetes.io/part-of: althing
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: althing }
  minReplicas: 3
  maxReplicas: 1000
  behavior:
    scaleUp: { selectPolicy: Disabled }
    scaleDown: { selectPolicy: Disabled }
