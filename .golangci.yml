# The import rules below enforce the architecture that docs/internals/design.md describes under "Packages".
version: "2"

run:
  timeout: 15m

issues:
  uniq-by-line: false
  max-issues-per-linter: 0
  max-same-issues: 0

linters:
  default: none
  enable:
    - bodyclose
    - copyloopvar
    - depguard
    - errcheck
    - errorlint
    - exhaustive
    - forbidigo
    - godot
    - govet
    - ineffassign
    - lll
    - misspell
    - modernize
    - nilerr
    - nolintlint
    - revive
    - rowserrcheck
    - sloglint
    - sqlclosecheck
    - staticcheck
    - unused
    - usetesting

  settings:
    lll:
      line-length: 120
      tab-width: 4
    # A rule with list-mode strict lists everything that a package may import. Tests are exempt from those lists.
    depguard:
      rules:
        pure:
          list-mode: strict
          files: ["**/fsm/*.go", "**/fsm/coded/*.go", "**/fsm/decide/*.go", "**/pgmanager/pgformat/*.go", "!**/fsm/machine.go", "!**/fsm/snapshot.go", "!$test"]
          allow: [$gostd, matriarch/fsm$, matriarch/fsm/coded$, matriarch/internal/util/message$]
          deny: &impure
            - { pkg: os$, desc: "pure package: no I/O" }
            - { pkg: os/exec$, desc: "pure package: no processes" }
            - { pkg: os/signal$, desc: "pure package: no signals" }
            - { pkg: os/user$, desc: "pure package: no I/O" }
            - { pkg: syscall$, desc: "pure package: no system calls" }
            - { pkg: net$, desc: "pure package: no network (net/netip is fine)" }
            - { pkg: net/http$, desc: "pure package: no network" }
            - { pkg: math/rand$, desc: "pure package: no randomness" }
            - { pkg: math/rand/v2$, desc: "pure package: no randomness" }
            - { pkg: crypto/rand$, desc: "pure package: no randomness" }
            - { pkg: log$, desc: "pure package: return data, let the caller log" }
            - { pkg: log/slog$, desc: "pure package: return data, let the caller log" }
        citus-plan:
          list-mode: strict
          files: ["**/citus/plan/*.go", "**/citus/upgrade/*.go", "!$test"]
          allow:
            - $gostd
            - matriarch/fsm$
            - matriarch/fsm/coded$
            - matriarch/pgmanager/pgformat$
            - matriarch/internal/util/message$
          deny: # Package net is allowed, because it formats and splits addresses.
            - { pkg: os, desc: "pure package: no I/O" }
            - { pkg: syscall$, desc: "pure package: no system calls" }
            - { pkg: net/http$, desc: "pure package: no network" }
            - { pkg: log, desc: "pure package: return data, let the caller log" }
        fsm-adapter:
          list-mode: strict
          files: ["**/fsm/machine.go", "**/fsm/snapshot.go"]
          allow: [$gostd, github.com/hashicorp/raft$, matriarch/internal/util/message$]
          deny: *impure
        raft-only-in-consensus:
          list-mode: lax
          files: ["$all", "!**/consensus/**", "!**/fsm/machine*.go", "!**/fsm/snapshot*.go"]
          deny:
            - { pkg: github.com/hashicorp/raft, desc: "only consensus speaks to the Raft library" }
            - { pkg: github.com/hashicorp/memberlist, desc: "only consensus speaks to memberlist" }
            - { pkg: github.com/hashicorp/go-hclog, desc: "only consensus needs it, to silence the Raft library" }
            - { pkg: go.etcd.io/bbolt, desc: "only consensus owns the log store" }
        consensus:
          list-mode: strict
          files: ["**/consensus/*.go", "!$test"]
          allow:
            - $gostd
            - github.com/hashicorp/
            - go.etcd.io/bbolt
            - golang.org/x/sync
            - golang.org/x/sys
            - matriarch/fsm
            - matriarch/transport
            - matriarch/consensus
            - matriarch/internal/util/osuser$
            - matriarch/internal/util/durable$
            - matriarch/internal/util/limit$
            - matriarch/internal/util/poll$
            - matriarch/internal/util/message$
        lease:
          list-mode: strict
          files: ["**/consensus/lease/*.go", "!$test"]
          allow: [$gostd, matriarch/fsm$]
        pgmanager:
          list-mode: strict
          files: ["**/pgmanager/*.go", "**/pgmanager/*/*.go", "!$test"]
          allow:
            - $gostd
            - github.com/jackc/pgx/v5
            - github.com/google/renameio/v2
            - github.com/prometheus/procfs$
            - golang.org/x/sync
            - golang.org/x/sys
            - matriarch/fsm$
            - matriarch/fsm/coded$
            - matriarch/pgmanager/
            - matriarch/internal/util/poll$
            - matriarch/internal/util/pgxutil$
            - matriarch/internal/util/blockdev$
            - matriarch/internal/util/durable$
            - matriarch/internal/util/limit$
            - matriarch/internal/util/osuser$
            - matriarch/internal/util/tcpalive$
            - matriarch/internal/util/tlspolicy$
            - matriarch/internal/util/message$
        fence:
          list-mode: strict
          files: ["**/pgmanager/fence/**/*.go", "**/pgmanager/fence/*.go", "!$test"]
          allow: [$gostd, golang.org/x/sys, matriarch/internal/util/osuser$]
        message:
          list-mode: strict
          files: ["**/internal/util/message/*.go", "!$test"]
          allow: [crypto/rand$, errors$, fmt$, regexp$, slices$, strconv$, strings$, time$, unicode$] # Pure packages import this one.
        osuser:
          list-mode: strict
          files: ["**/internal/util/osuser/*.go", "!$test"]
          allow: [$gostd, golang.org/x/sys, matriarch/internal/util/message$]
        backup:
          list-mode: strict
          files: ["**/internal/backup/*.go", "!$test"]
          allow: [$gostd, matriarch/fsm$, matriarch/pgmanager/pgformat$, matriarch/transport/rpc$, matriarch/internal/util/redact$, matriarch/internal/util/message$]
        citus:
          list-mode: strict
          files: ["**/citus/*.go", "**/citus/metadata/*.go", "**/citus/pause/*.go", "!**/internal/cli/**", "!$test"]
          allow:
            - $gostd
            - github.com/jackc/pgx/v5
            - golang.org/x/sync
            - golang.org/x/sys
            - matriarch/fsm$
            - matriarch/fsm/coded$
            - matriarch/citus
            - matriarch/pgmanager/pgformat$
            - matriarch/internal/util/poll$
            - matriarch/internal/util/pgxutil$
            - matriarch/internal/util/message$
        wording:
          list-mode: strict
          files: ["**/fsm/wording/*.go", "!$test"]
          allow: [$gostd, matriarch/fsm$, matriarch/pgmanager/pgformat$]
        transport:
          list-mode: strict
          files: ["**/transport/*.go", "**/transport/pki/*.go", "!$test"]
          allow:
            - $gostd
            - golang.org/x/sys
            - matriarch/transport/pki$
            - matriarch/internal/util/audit$
            - matriarch/internal/util/tlspolicy$
            - matriarch/internal/util/dnscache$
            - matriarch/internal/util/limit$
            - matriarch/internal/util/poll$
            - matriarch/internal/util/message$
        rpc:
          list-mode: strict
          files: ["**/transport/rpc/*.go", "!$test"]
          allow:
            - $gostd
            - matriarch/fsm$
            - matriarch/transport$
            - matriarch/internal/util/message$
        config:
          list-mode: strict
          files: ["**/internal/config/*.go", "**/internal/config/yamlfile/*.go", "!$test"]
          allow: [$gostd, matriarch/internal/config/yamlfile$, go.yaml.in/yaml/v3, github.com/google/renameio/v2, matriarch/fsm$, matriarch/internal/util/durable$, matriarch/internal/util/message$]
        terminal:
          list-mode: strict
          files: ["**/internal/util/tty/*.go", "**/internal/util/progress/*.go", "!$test"]
          allow: [$gostd, golang.org/x/term, github.com/jedib0t/go-pretty/v6, matriarch/internal/util/progress$]
        metrics:
          list-mode: strict
          files: ["**/internal/api/metrics/*.go", "!$test"]
          allow: [$gostd, github.com/prometheus/client_golang, github.com/prometheus/client_model, matriarch/fsm, matriarch/internal/view$, matriarch/internal/proxy$]
        ui:
          list-mode: strict
          files: ["**/internal/api/ui/*.go", "!$test"]
          allow:
            - $gostd
            - github.com/yuin/goldmark/v2
            - matriarch/fsm
            - matriarch/citus$
            - matriarch/citus/plan$
            - matriarch/docs/runbooks$
            - matriarch/pgmanager/pgformat$
            - matriarch/transport/rpc$
            - matriarch/internal/ops/admin$
            - matriarch/internal/authz$
            - matriarch/internal/util/audit$
            - matriarch/internal/util/limit$
            - matriarch/internal/ops$
            - matriarch/internal/citusops$
            - matriarch/internal/util/poll$
            - matriarch/internal/util/progress$
            - matriarch/internal/view
        ops:
          list-mode: lax
          files: ["**/internal/**ops/*.go", "**/internal/security/credentials/*.go", "**/internal/enroll/*.go", "!$test"]
          deny:
            - { pkg: github.com/urfave/cli, desc: "a procedure knows no front end" }
            - { pkg: net/http, desc: "a procedure knows no front end" }
            - { pkg: matriarch/internal/util/tty, desc: "a procedure knows no front end" }
        cli-families:
          list-mode: lax
          files: ["**/internal/cli/*/*.go", "!$test"]
          deny:
            - { pkg: matriarch/internal/cli/access$, desc: "shared code belongs in cmdutil, render or ops" }
            - { pkg: matriarch/internal/cli/backup$, desc: "shared code belongs in cmdutil, render or ops" }
            - { pkg: matriarch/internal/cli/citus$, desc: "shared code belongs in cmdutil, render or ops" }
            - { pkg: matriarch/internal/cli/config$, desc: "shared code belongs in cmdutil, render or ops" }
            - { pkg: matriarch/internal/cli/host$, desc: "shared code belongs in cmdutil, render or ops" }
            - { pkg: matriarch/internal/cli/inspect$, desc: "shared code belongs in cmdutil, render or ops" }
            - { pkg: matriarch/internal/cli/operate$, desc: "shared code belongs in cmdutil, render or ops" }
        product:
          list-mode: lax
          files: ["$all", "!$test", "!**/test/**"]
          deny:
            - { pkg: matriarch/test, desc: "the product imports no test code" }
            - { pkg: github.com/stretchr/testify, desc: "the product imports no test code" }
        browser:
          list-mode: lax
          files: ["$all", "!$test", "!**/test/**"]
          deny:
            - { pkg: github.com/chromedp, desc: "only tests drive a browser" }
        internal:
          list-mode: lax
          files: ["**/internal/agent/**", "**/internal/leader/**", "**/internal/api/rest/**", "**/internal/proxy/**", "!**/proxy/routing/**", "!$test"]
          deny:
            - { pkg: matriarch/consensus$, desc: "declare the small interface you need; internal/node wires it" }
        # These rules keep the directories of internal in layers, from the bottom up. A directory may import the core, itself,
        # and the directories that it lists, which must have an earlier rule.
        layer-util:
          list-mode: lax
          files: ["**/internal/util/**", "!$test"]
          deny: &layers [{ pkg: matriarch/internal, desc: "imports point down; see docs/internals/design.md" }]
          allow: [matriarch/internal/util]
        layer-losthost:
          list-mode: lax
          files: ["**/internal/losthost/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/losthost]
        layer-config:
          list-mode: lax
          files: ["**/internal/config/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config]
        layer-local:
          list-mode: lax
          files: ["**/internal/local/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local]
        layer-leader:
          list-mode: lax
          files: ["**/internal/leader/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/leader]
        layer-agent:
          list-mode: lax
          files: ["**/internal/agent/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local,
            matriarch/internal/agent]
        layer-proxy:
          list-mode: lax
          files: ["**/internal/proxy/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local,
            matriarch/internal/leader, matriarch/internal/proxy]
        layer-view:
          list-mode: lax
          files: ["**/internal/view/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/leader, matriarch/internal/agent,
            matriarch/internal/proxy, matriarch/internal/view]
        layer-authz:
          list-mode: lax
          files: ["**/internal/authz/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local, matriarch/internal/view,
            matriarch/internal/authz]
        layer-ops:
          list-mode: lax
          files: ["**/internal/ops/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local,
            matriarch/internal/leader, matriarch/internal/agent, matriarch/internal/proxy, matriarch/internal/view,
            matriarch/internal/authz, matriarch/internal/ops]
        layer-switchover:
          list-mode: lax
          files: ["**/internal/switchover/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/local, matriarch/internal/leader,
            matriarch/internal/proxy, matriarch/internal/ops/admin, matriarch/internal/switchover]
        layer-security:
          list-mode: lax
          files: ["**/internal/security/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local,
            matriarch/internal/agent, matriarch/internal/view, matriarch/internal/ops, matriarch/internal/security]
        layer-takeover:
          list-mode: lax
          files: ["**/internal/takeover/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local,
            matriarch/internal/agent, matriarch/internal/view, matriarch/internal/ops, matriarch/internal/takeover]
        layer-citusops:
          list-mode: lax
          files: ["**/internal/citusops/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/losthost, matriarch/internal/local,
            matriarch/internal/agent, matriarch/internal/view, matriarch/internal/ops, matriarch/internal/security,
            matriarch/internal/citusops]
        layer-backup:
          list-mode: lax
          files: ["**/internal/backup/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/local, matriarch/internal/leader, matriarch/internal/view,
            matriarch/internal/ops, matriarch/internal/citusops, matriarch/internal/backup]
        layer-majorupgrade:
          list-mode: lax
          files: ["**/internal/majorupgrade/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/local, matriarch/internal/view, matriarch/internal/ops,
            matriarch/internal/agent, matriarch/internal/proxy, matriarch/internal/switchover,
            matriarch/internal/backup, matriarch/internal/majorupgrade]
        layer-site:
          list-mode: lax
          files: ["**/internal/site/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local,
            matriarch/internal/leader, matriarch/internal/view, matriarch/internal/ops, matriarch/internal/citusops,
            matriarch/internal/backup, matriarch/internal/site]
        layer-api:
          list-mode: lax
          files: ["**/internal/api/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local,
            matriarch/internal/agent, matriarch/internal/proxy, matriarch/internal/view, matriarch/internal/authz,
            matriarch/internal/ops, matriarch/internal/security, matriarch/internal/takeover,
            matriarch/internal/citusops, matriarch/internal/api]
        layer-diagnose:
          list-mode: lax
          files: ["**/internal/diagnose/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local,
            matriarch/internal/authz, matriarch/internal/security, matriarch/internal/api, matriarch/internal/diagnose]
        layer-enroll:
          list-mode: lax
          files: ["**/internal/enroll/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/config, matriarch/internal/local, matriarch/internal/view,
            matriarch/internal/ops, matriarch/internal/security, matriarch/internal/takeover, matriarch/internal/backup,
            matriarch/internal/site, matriarch/internal/diagnose, matriarch/internal/enroll]
        layer-node:
          list-mode: lax
          files: ["**/internal/node/**", "!$test"]
          deny: *layers
          allow: [matriarch/internal/util, matriarch/internal/losthost, matriarch/internal/config,
            matriarch/internal/local, matriarch/internal/leader, matriarch/internal/agent, matriarch/internal/proxy,
            matriarch/internal/view, matriarch/internal/authz, matriarch/internal/ops, matriarch/internal/switchover,
            matriarch/internal/security, matriarch/internal/takeover, matriarch/internal/citusops,
            matriarch/internal/backup, matriarch/internal/majorupgrade, matriarch/internal/site, matriarch/internal/api,
            matriarch/internal/diagnose, matriarch/internal/enroll, matriarch/internal/node]
        util:
          list-mode: lax
          files: ["**/internal/util/**", "!$test"]
          deny: [{ pkg: matriarch, desc: "the core imports these helpers" }]
          allow: [matriarch/internal/util]
        node:
          list-mode: lax
          files: ["$all", "!**/internal/cli/host/run.go"]
          deny:
            - { pkg: matriarch/internal/node$, desc: "only the run command starts the daemon" }
        tests:
          list-mode: lax
          files: [$all]
          deny:
            - { pkg: github.com/onsi, desc: "tests use testify's require, go-cmp and rapid" }
            - { pkg: io/ioutil, desc: "deprecated: use io and os" }

    # The section exclusions.rules exempts some paths from these patterns, by the first word of the message.
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.(Now|Since|Until|After|AfterFunc|NewTimer|NewTicker|Tick)$
          msg: "pure package: time is an input"
        - pattern: ^time\.Sleep$
          msg: "sleep: wait for the event, or for a timer in a select"
        - pattern: ^os\.Exit$
          msg: "exit: return an error; only cmd ends the process"
        - pattern: ^context\.(Background|TODO)$
          msg: "context: take it from the caller; only cmd and internal/node make one"
        - pattern: ^fmt\.Print(f|ln)?$
          msg: "print: write to an io.Writer or log; only cmd owns stdout"
        - pattern: ^slog\.(Debug|Info|Warn|Error|Log)(Context)?$
          msg: "global logger: take a *slog.Logger"

    govet:
      enable: [nilness, copylocks, lostcancel]
    exhaustive:
      check: [switch, mapliteral]
      explicit-exhaustive: true
    errorlint:
      errorf: true
    godot:
      scope: declarations
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      enable-all-rules: false
      rules:
        - { name: blank-imports }
        - { name: context-as-argument }
        - { name: dot-imports }
        - { name: error-naming }
        - { name: error-return }
        - { name: error-strings }
        - { name: exported }
        - { name: function-length, arguments: [0, 70] }
        - { name: indent-error-flow }
        - { name: package-comments }
        - { name: range }
        - { name: receiver-naming }
        - { name: superfluous-else }
        - { name: time-naming }
        - { name: unexported-return }
        - { name: var-naming }
    sloglint:
      no-mixed-args: true
      static-msg: true
      key-naming-case: snake
      forbidden-keys: [err, time, level, msg, source]
    usetesting:
      # PostgreSQL's own user must be able to enter test directories, and t.TempDir() does not allow that.
      os-mkdir-temp: false

  exclusions:
    generated: strict
    presets: [std-error-handling, common-false-positives]
    rules:
      - { linters: [forbidigo], text: "pure package", path-except: ^(fsm|pgmanager/pgformat|citus/plan|citus/upgrade)/ }
      - { linters: [forbidigo], text: "pure package", path: _test\.go$ }
      - { linters: [forbidigo], text: "sleep:|exit:|context:|print:", path: _test\.go$ }
      - { linters: [forbidigo], text: "sleep:|exit:|context:", path: ^test/harness/pgtest/ }
      - { linters: [forbidigo], text: "sleep:|context:", path: ^test/ }
      - { linters: [forbidigo], text: "exit:|context:|print:", path: ^(cmd|deploy|internal/cli)/ }
      - { linters: [forbidigo], text: "context:", path: ^internal/(node/|api/httpport/|local/env/management\.go) }
      - { linters: [errcheck, bodyclose, godot, revive], path: _test\.go$ }
      - { linters: [revive], text: "function-length|exported", path: ^test/ }

formatters:
  enable: [gofumpt, goimports]
  settings:
    gofumpt:
      module-path: matriarch
    goimports:
      local-prefixes: [matriarch]
