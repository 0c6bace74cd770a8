// Package clients tests Sauh with third-party Proxmox VE clients. It runs the test suites of two client libraries,
// which this module pins, and our own tests for what those do not cover. It knows only Sauh's address, 127.0.0.1:8006,
// and shares no dependency with Sauh.
//
// `make test-full AREA=clients` runs it in a lab; docs/how-to/clients.md lists what passes. Start reading with
// clients_test.go in test/lab.
package clients

import (
	_ "github.com/Telmate/proxmox-api-go/test/api" // for `go test -c`, with all that it needs
	_ "github.com/Telmate/proxmox-api-go/test/cli" // likewise
	_ "github.com/luthermonson/go-proxmox"
)
