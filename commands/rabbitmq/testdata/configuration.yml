channels:
  '#':
    policy:
      maxDeliveries: 0
      maxPriority: 0
      deadLetterRetention: 168h0m0s
    amqp:
      vhost: /
  amq.match.exchange:
    kind: exchange
    type: headers
    amqp:
      vhost: /
  audit:
    kind: stream
    policy:
      retention:
        age: 720h0m0s
        bytes: 5000000000
    amqp:
      vhost: /
      arguments:
        x-max-age: 30D
        x-max-length-bytes: 5000000000
        x-queue-type: stream
  dlx.exchange:
    kind: exchange
    type: fanout
    amqp:
      vhost: /
  eu.celery@host.celery.pidbox:
    policy:
      maxDeliveries: 0
      maxPriority: 0
      deadLetterRetention: 168h0m0s
    amqp:
      vhost: eu
  jobs:
    policy:
      maxDeliveries: 0
      deadLetterExpired: true
      maxPriority: 0
      deleteAfter: 1h0m0s
      deadLetterKey: orders failed
      deadLetterKeep: false
      deadLetterRetention: 168h0m0s
      limit:
        bytes: 5000
        overflow: dropOldest
    amqp:
      vhost: /
      autoDelete: true
      arguments:
        x-dead-letter-exchange: ''
        x-dead-letter-routing-key: orders failed
        x-expires: 3600000
        x-max-length-bytes: 5000
        x-single-active-consumer: true
      fallback: orders failed
  later.exchange:
    kind: exchange
    type: direct
    amqp:
      vhost: /
      arguments:
        x-delayed-type: direct
  orders:
    policy:
      maxDeliveries: 21
      maxPriority: 5
      deadLetterRetention: 168h0m0s
    amqp:
      vhost: /
      arguments:
        x-queue-type: quorum
  orders failed:
    policy:
      maxDeliveries: 0
      maxPriority: 5
      messageTtl: 1m0s
      deadLetterRetention: 168h0m0s
      limit:
        messages: 1000
        overflow: dropOldest
    amqp:
      vhost: /
      arguments:
        x-max-length: 1000
        x-max-priority: 5
        x-message-ttl: 60000
        x-queue-type: classic
  orders.exchange:
    kind: exchange
    type: topic
    amqp:
      vhost: /
      arguments:
        alternate-exchange: dlx
      fallback: dlx.exchange
links:
- source: orders.exchange
  target: orders
  match:
    pattern: order.#
- source: orders.exchange
  target: audit
  match:
    pattern: '#'
- source: dlx.exchange
  target: orders failed
  match:
    pattern: a
- source: dlx.exchange
  target: orders failed
  match:
    pattern: b
- source: later.exchange
  target: jobs
  match:
    pattern: job
- source: amq.match.exchange
  target: jobs
  match:
    headers:
      kind: job
      n: 12345678901234567890
    mode: any
- source: amq.match.exchange
  target: orders
  match:
    headers: {}
users:
  grafana: {}
  guest:
    role: admin
  shop: {}
vhosts:
  /:
    permissions:
      guest:
        configure: .*
        write: .*
        read: .*
      shop:
        write: ^orders$
        read: ^orders|^#
    policies:
      all:
        pattern: .*
        applyTo: queues
        definition:
          message-ttl: 60000
      orders:
        pattern: ^orders
        applyTo: all
        priority: 5
        definition:
          dead-letter-exchange: dlx
          dead-letter-routing-key: failed
          delivery-limit: 4
          ha-mode: all
      rest:
        pattern: ^later
        applyTo: exchanges
        priority: 9
        definition:
          alternate-exchange: orders
  eu:
    permissions:
      shop:
        write: .*
