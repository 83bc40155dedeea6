channels:
  orders: {kind: stream, policy: {versioned: true}}
  # Twenty attempts, up to an hour apart, outlast an outage of several hours.
  billing: {policy: {maxDeliveries: 20, retry: {maxDelay: 1h}}}
  receipts: {policy: {maxDeliveries: 20, retry: {maxDelay: 1h}}}
links:
  - {source: orders, target: billing}
points:
  # One projector is active. Those of other instances wait, and take over when it leaves.
  - {stream: orders, point: customers, from: earliest, singleActive: true, maxAttempts: 20, retry: {maxDelay: 1h}}
