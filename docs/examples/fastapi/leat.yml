channels:
  orders: {kind: stream, policy: {versioned: true}}
  billing: {}
  bookings: {}
  receipts: {}
links:
  - {source: orders, target: billing}
points:
  # One projector is active. Those of other instances wait, and take over when it leaves.
  # Twenty attempts, up to an hour apart, outlast an outage of several hours, as those of a queue do.
  - {stream: orders, point: customers, singleActive: true, maxAttempts: 20, retry: {maxDelay: 1h}}
