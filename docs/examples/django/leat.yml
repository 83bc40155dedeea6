channels:
  orders: {kind: stream, policy: {versioned: true}}
  billing: {}
  receipts: {}
links:
  - {source: orders, target: billing}
points:
  - {stream: orders, point: customers, from: earliest}
