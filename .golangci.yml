version: "2"
run:
  timeout: 30m
  build-tags: [lab, vm, measure, breaks, os, clients, openzfs, machines]
  allow-serial-runners: true # wait for another run on this machine instead of failing
linters:
  default: none
  enable:
    - bodyclose
    - depguard
    - errcheck
    - errorlint
    - exhaustive
    - forbidigo
    - gochecknoglobals
    - gochecknoinits
    - govet
    - ineffassign
    - misspell
    - noctx
    - nolintlint
    - revive
    - staticcheck
    - unused
  settings:
    misspell:
      ignore-rules: [implementasi] # in the title of a cited paper
    depguard:
      rules:
        exec:
          list-mode: lax
          files:
            - "**/internal/**"
            - "!**/internal/host/sys/**"
            - "!**/internal/lab/**"
            - "!**/internal/study/testbed/**"
            - "!**/internal/study/report/**"
            - "!**/internal/vm/qemu/**"
            - "!**/internal/ct/lxc/**"
            - "!**/internal/storage/**"
            - "!**/internal/vm/osimage/**"
            - "!**/internal/cli/**"
            - "!**/internal/ha/fence/fencetest/**"
            - "!**/internal/agent/agenttest/**"
            - "!**/internal/storage/nfs3/nfs3test/**"
            - "!**/internal/backup/repo/repotest/**"
            - "!**/internal/api/directory/directorytest/**"
            - "!**/internal/backup/worker/**"
            - "!**/internal/backup/guestfs/**"
            - "!**/internal/testutil/qemu.go"
            - "!**/internal/testutil/apttest/**"
            - "!$test"
          deny:
            - {pkg: "os/exec", desc: "programs are started by sys and the drivers"}
    errcheck:
      exclude-functions:
        - (io.Closer).Close
        - (net.Conn).Close
        - (*os.File).Close
        - (net.Listener).Close
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    exhaustive:
      default-signifies-exhaustive: true
    forbidigo:
      forbid:
        - {pattern: ^time\.(Now|Since|After|NewTimer|NewTicker|Sleep)$, msg: "core takes the time as a parameter"}
      analyze-types: true
    revive:
      rules:
        - name: exported
          arguments: [disableChecksOnVariables, disableChecksOnConstants]
        - name: package-comments
        - name: context-as-argument
        - name: error-return
        - name: unexported-return
        - name: var-naming
          arguments: [[], [], [{skipPackageNameChecks: true}]]
    staticcheck:
      checks: ["all", "-ST1000", "-ST1005", "-QF*"]
  exclusions:
    rules:
      - {path-except: internal/core/, linters: [forbidigo]}
      - {path: _test\.go|/agenttest/, linters: [gochecknoglobals, forbidigo, noctx, errcheck, revive, bodyclose]}
formatters:
  enable: [gofumpt, golines]
  settings:
    golines: {max-len: 120, tab-len: 4, reformat-tags: false}
