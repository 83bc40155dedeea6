# kubectl apply -k docs/kubernetes. docs/operations/deployment.md tells how to use it.
resources: [leat.yaml]
images:
  - {name: leat, newName: registry.example/leat, newTag: 1.0.0} # your image
