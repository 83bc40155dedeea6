# A chosen list: each linter here has found, or would find, a fault that matters
# in this code. Anything switched off says why.
version: "2"

run:
  allow-parallel-runners: true # of other clones

linters:
  default: none
  enable:
    # correctness
    - bodyclose
    - containedctx
    - copyloopvar
    - durationcheck
    - errcheck
    - errname
    - errorlint
    - fatcontext
    - gocheckcompilerdirectives
    - gosec
    - govet
    - ineffassign
    - makezero
    - nilerr
    - nilnesserr
    - noctx
    - reassign
    - rowserrcheck
    - sqlclosecheck
    - staticcheck
    - unused
    - wastedassign
    # clarity
    - forbidigo
    - funlen
    - gocritic
    - misspell
    - modernize
    - nakedret
    - nolintlint
    - predeclared
    - revive
    - sloglint
    - unconvert
    - unparam
    - usestdlibvars
    - whitespace
    # tests
    - testifylint
    - thelper
    - usetesting
  settings:
    errcheck:
      exclude-functions:
        # A hash never fails, says its documentation.
        - (hash.Hash).Write
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    forbidigo:
      forbid:
        - pattern: ^t\.Skip(|f|Now)$
          msg: use dbtest.Missing, which fails in CI
        - pattern: ^time\.Sleep$
          msg: wait for a condition, or in a select that a context can end
        - pattern: ^(fmt\.Print(|f|ln)|print|println)$
          msg: write to the command's output, or to the logger
    funlen:
      # No function is longer than a screen.
      lines: 80
      statements: -1
      ignore-comments: true
    gosec:
      excludes:
        - G101 # it takes SQL texts about tokens for secrets; commands.Secret never prints its text
        - G104 # errcheck looks after unhandled errors
        - G115 # integer conversions: sizes are bounded where they enter
        - G204 # starting PostgreSQL is the point of pgserver
        - G301 # modes are chosen: a folder that another user must pass needs x
        - G302 # the same
        - G304 # file names come from the operator's own command line
        - G404 # jitter needs no good random numbers; crypto/rand is used for secrets
        - G703 # the same as G304
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
          arguments:
            - allowTypesBefore: "*testing.T,testing.TB,*testing.B"
        - name: error-return
        - name: errorf
        - name: exported
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: receiver-naming
        - name: superfluous-else
        - name: unexported-return
        - name: unreachable-code
        - name: var-declaration
    staticcheck:
      checks:
        - all
        - -ST1000 # revive's package-comments says the same
        - -QF1008 # naming the embedded field can be clearer
    testifylint:
      enable-all: true
      disable:
        - require-error # assert after assert is fine in goroutines
    thelper:
      # A function literal given to t.Run is no helper.
      test:
        begin: false
        first: false
        name: false
      # What serves tests and benchmarks alike calls it t all the same.
      tb:
        name: false
    usetesting:
      # Folders of t.TempDir are closed to the user that PostgreSQL runs as.
      os-mkdir-temp: false
  exclusions:
    presets:
      - std-error-handling # Close, Flush and the like on the way out of an error
    rules:
      - path: _test\.go$
        linters:
          - gosec # permissions and weak random numbers of test data
          - noctx
      - path: _test\.go$
        linters:
          - forbidigo
        text: fmt.Print # examples and helper processes print
      - path: _test\.go$
        linters:
          - funlen # a table of cases is long, not complicated
      - path: (dbtest/missing|amqp/compare_random_test|pubsub/internal/integration/suite_test|pgserver/owner_test)\.go$
        linters:
          - forbidigo
        text: t.Skip # by make target, operating system or user
      - path: commands/internal/
        linters:
          - revive
        text: that stutters # package commands exports these names
      # These files spell out embedded structs in their literals, as Go required before 1.27. Add no others.
      - path: "^(\
          api/access/rights|\
          api/amqp/(consume|deliver|exchanges|get|requeue_series_test|stream)|\
          api/client/queue|\
          api/client/internal/driver/(handlers|main)|\
          api/client/internal/integration/(auto_cause_test|client_test)|\
          api/client/leattest/leattest|\
          api/http/gauges_internal_test|\
          api/pubsub/internal/integration/pubsub_test|\
          api/ws/(consume|working)|\
          cmd/leat/internal/cli/(dead_letters|erase_archive_test|error_queues|purge)|\
          cmd/leat/internal/compare/distance_linux_test|\
          cmd/leat/internal/system/torture_transactions_test|\
          commands/(consume_test|limit_test|queue_settings_test|recall_test|recover_test|send_back_test|stream_test)|\
          commands/internal/deliver/ack_blocked|\
          commands/internal/publish/columns|\
          commands/rabbitmq/vhost_test|\
          eventstore/prove_archive|\
          eventstore/archive/(index_test|roundtrip_test)|\
          eventstore/archive/internal/layout/parts|\
          eventstore/internal/tree/segment|\
          migrations/plan_test|\
          queries/(as_of_test|broker_test|queries_test|recall_model_test|reconcile_test|setup_test)|\
          queries/internal/history/chunk|\
          queries/internal/reconcile/archive|\
          queries/internal/record/event|\
          queries/internal/revisions/archive|\
          queries/internal/trace/(family|flow_walk)|\
          replication/notifier_test\
          )\\.go$"
        linters:
          - modernize
        text: ^embedlit
      - path: codec/methods\.go$
        linters:
          - revive
        text: ^exported # the specification describes them

formatters:
  enable:
    - gci
    - gofumpt
  settings:
    gci:
      sections:
        - standard
        - default
        - localmodule
    gofumpt:
      module-path: leat

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
