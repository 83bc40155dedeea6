channels:
  orders:
    policy:
      {maxDeliveries: 5, maxPriority: 0, deadLetterTo: dlx.exchange, deadLetterKey: failed, deadLetterKeep: false,
      deadLetterExpired: true, deadLetterRetention: 168h0m0s}
    amqp: {arguments: {x-queue-type: quorum}, fallback: dlx.exchange}
  orders failed:
    policy:
      {maxDeliveries: 5, maxPriority: 5, messageTtl: 1m0s, deadLetterTo: dlx.exchange, deadLetterKey: failed, deadLetterKeep: false,
      deadLetterExpired: true, deadLetterRetention: 168h0m0s, limit: {messages: 1000, overflow: dropOldest}}
    amqp: {arguments: {x-max-length: 1000, x-max-priority: 5, x-message-ttl: 60000, x-queue-type: classic}, fallback: dlx.exchange}
  audit:
    kind: stream
    policy: {retention: {age: 720h0m0s, bytes: 5000000000}}
    amqp: {arguments: {x-max-age: 30D, x-max-length-bytes: 5000000000, x-queue-type: stream}}
  jobs:
    policy:
      {maxDeliveries: 0, maxPriority: 0, messageTtl: 1m0s, deleteAfter: 1s, deadLetterTo: orders failed, deadLetterKey: orders failed,
      deadLetterKeep: false, deadLetterExpired: true, deadLetterRetention: 168h0m0s, limit: {bytes: 5000, overflow: dropOldest}}
    amqp:
      autoDelete: true
      fallback: orders failed
      arguments:
        {x-dead-letter-exchange: '', x-dead-letter-routing-key: orders failed, x-expires: 1000, x-max-length-bytes: 5000,
        x-single-active-consumer: true}
  '#': {policy: {maxDeliveries: 0, maxPriority: 0, messageTtl: 1m0s, deadLetterRetention: 168h0m0s}}
  eu.celery@host.celery.pidbox: {policy: {maxDeliveries: 0, maxPriority: 0, deadLetterRetention: 168h0m0s}}
  orders.exchange: {kind: exchange, type: topic, amqp: {arguments: {alternate-exchange: dlx}, fallback: dlx.exchange}}
  dlx.exchange: {kind: exchange, type: fanout}
  later.exchange: {kind: exchange, type: direct, amqp: {fallback: orders.exchange}}
  amq.match.exchange: {kind: exchange, type: headers}
links:
- {source: orders.exchange, target: orders, match: {pattern: order.#}}
- {source: orders.exchange, target: audit, match: {pattern: '#'}}
- {source: dlx.exchange, target: orders failed}
- {source: later.exchange, target: jobs, match: {pattern: job}}
- {source: amq.match.exchange, target: jobs, match: {mode: any, headers: {kind: job, n: 12345678901234567890}}}
- {source: amq.match.exchange, target: orders, match: {headers: {}}}
- {source: orders.exchange, target: dlx.exchange, match: {type: unmatched}}
- {source: later.exchange, target: orders.exchange, match: {type: unmatched}}
users:
  guest: {role: admin}
  grafana: {}
  shop:
    permissions:
    - {channels: eu.*.#, rights: [publish]}
    - {channels: orders, rights: [publish, consume]}
    - {channels: orders failed, rights: [consume]}
    - {channels: orders.exchange, rights: [publish, consume]}
